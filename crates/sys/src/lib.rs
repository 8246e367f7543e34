//! What dc needs of the operating system in every program: durable files, and their checksums.

pub mod library;
pub mod mailbox;

#[cfg(any(test, feature = "fakes"))]
pub mod fakes;
pub mod files;
pub mod hash;
