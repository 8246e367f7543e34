//! Control groups: version 2, version 1, or both side by side.

pub mod group;
pub mod homes;
pub mod own;
pub mod ranks;
