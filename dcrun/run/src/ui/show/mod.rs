//! Formats dcrun's texts, one subject per file. Nothing is printed here.

pub(crate) mod balance;
pub(crate) mod failure;
pub(crate) mod jobs;
pub(crate) mod late;
pub(crate) mod map;
pub(crate) mod plan;
pub(crate) mod report;
pub(crate) mod state;

pub(crate) use dc_host::draw::canvas;
