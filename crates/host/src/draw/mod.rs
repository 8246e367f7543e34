//! Formats values as text for people: numbers, boxes, the picture of a machine. Prints nothing itself.

pub mod amount;
pub mod canvas;
pub mod machine;
