//! The figures on splitting a domain, and on balancing its blocks.

pub mod balance;
pub mod dynamic;
pub mod learned;
pub mod mask;
pub mod python;
pub mod split;
pub mod tiles;
