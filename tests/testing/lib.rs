//! What the tests of several packages share.

use watertable_core::model;

pub mod polling;
// A link to the file in `core`, whose own tests cannot depend on this package.
pub mod samples;
