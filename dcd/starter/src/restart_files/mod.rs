//! Takes a program's own restart files as its checkpoints.

mod glob;

pub use glob::FileGlob;
