//! Formats dcrun's texts, one subject per file. Nothing is printed here.

pub mod balance;
pub mod failure;
pub mod jobs;
pub mod late;
pub mod map;
pub mod picture;
pub mod plan;
pub mod progress;
pub mod report;
pub mod state;

pub use dc_host::draw::canvas;
pub use dc_model::format;
