//! The peer port: data between this node and commands or other nodes, without dcsched. Its client side is
//! [`dc_node_client`]. Each connection has its own thread, so a slow one blocks neither the daemon's loop nor other
//! connections.
//!
//! - `port`: listens and authenticates. `serve`: handles a connection from its first request on.
//! - `trust`: which keys are accepted. `access`: which user a connection belongs to, and what it may access.
//! - `stream`: a job's output and standard input. `receipts`: which of that output was fetched.
//!   `tails`: copies of its end.
//! - `requests`: everything else, namely `results`, `copies` of checkpoints and results, files of a `broadcast`, an
//!   `exec_session` in a running job, a job's `log`, and the `caller` of an ssh login.

mod access;
pub mod broadcast;
pub(crate) mod caller;
pub(crate) mod copies;
mod events;
mod exec_session;
pub(crate) mod job_labels;
mod log;
pub(crate) mod nodes;
mod port;
mod receipts;
mod requests;
mod results;
mod serve;
mod stream;
mod tails;
mod trust;

pub(crate) use events::PeerPortEvent;
pub use events::PeerPortEventSender;
pub(crate) use job_labels::job_label;
pub use port::{PeerPortAddress, PeerPortError, RunningPeerPort};
pub use serve::PeerPortContext;
pub(crate) use stream::StreamNotice;
pub use trust::TrustedKeys;
