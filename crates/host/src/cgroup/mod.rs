//! Control groups: version 2, version 1, or both side by side.

pub mod group;
pub mod own;
pub mod parents;
pub mod ranks;
pub mod script;
