//! What several programs need of the operating system: durable files and their checksums, the mailbox between
//! threads, and the loader of C libraries.

pub mod library;
pub mod mailbox;
pub mod oom;
pub mod pauses;

#[cfg(any(test, feature = "fakes"))]
pub mod fakes;
pub mod files;
pub mod hash;
