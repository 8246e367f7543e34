//! dcsched as a process, with scripted nodes and clients.

mod crashes;
mod harness;
mod identities;
mod large_fence;
mod peers;
mod requests;
