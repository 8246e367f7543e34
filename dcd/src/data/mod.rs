//! Direct data connections between a node and the commands or nodes that fetch or send data, without dcsched:
//! the peer port of dcd, whose client side is [`dc_data`]. Each connection has its
//! own thread, so a slow one blocks neither the daemon's loop nor other connections.
//!
//! - `port`: listens and authenticates. `serve`: handles a connection from its first request on.
//! - `stream`: a job's output and standard input.
//! - `theirs`: asks the starter of another user's job for what dcd may not do in the job's directory.
//! - `trust`: which keys are accepted; `access`: which user a connection belongs to, and what it may access.
//! - `data`: requests other than streams, for example `results`.

mod access;
pub mod broadcast;
pub(crate) mod copies;
pub(crate) mod mailbox;
pub(crate) mod nodes;
mod port;
mod requests;
mod results;
mod serve;
mod stream;
mod trust;

pub use port::{Listen, Port, PortError};
pub use serve::Serving;
pub(crate) use stream::ToStream;
pub use trust::Trust;
