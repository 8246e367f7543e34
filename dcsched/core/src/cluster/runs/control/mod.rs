//! Operators' orders, and providers of nodes.

pub(crate) mod down;
pub(crate) mod orders;
pub(crate) mod power;
