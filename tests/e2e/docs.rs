//! The manual is true: its links resolve, its commands run, and its references list what the program has.

mod commands;
mod links;
mod markdown;
mod references;
