//! What takes many runs: processes for them, their coverage, the corpus, shrinking, and mutants.

pub mod child;
pub mod corpus;
pub mod coverage;
pub mod ddmin;
pub mod difference;
pub mod journal;
pub mod killers;
pub mod mutant;
pub mod pool;
pub mod process;
pub mod scratch;
pub mod seeds;
pub mod shrink;
pub mod switches;
