//! Formats values as text for users: numbers, boxes, and the diagram of a machine. Prints nothing itself.

pub mod canvas;
pub mod machine;
