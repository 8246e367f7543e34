//! dcd's client for the starters of its node. Starters are separate processes, which dcd starts, finds again after its
//! own restart, and talks to. Nothing here blocks or uses threads: one event loop polls each connection.
//!
//! A job's directory on this node (mode 0700) is also the starter's. It contains [`SOCKET_FILE`], which accepts
//! connections, and [`LOCK_FILE`], which the starter keeps locked as long as it lives.
//!
//! - [`start`] starts a starter that outlives this process; [`find_starters`] finds existing ones; [`liveness`] checks
//!   whether one is alive.
//! - [`StarterControlClient`]: commands and reports. On each connection the starter sends its state, then repeats
//!   unacknowledged reports; those that the owner has already seen ([`ReportCursor`]) are skipped.
//! - [`StarterOutputReader`]: output frames with their offsets; unacknowledged ones are sent again on the next
//!   connection.
//! - [`clean_up`] kills what a dead starter may have left.
//!
//! Both connections are used alike: poll [`StarterControlClient::as_fd`] for `want_read` and `want_write`, call
//! `on_readable` or `on_writable`, then call `next_event` until it returns none. An error ends only that connection.

mod cleanup;
mod connect;
mod control;
pub mod dc_exec_client;
mod find;
mod gpus;
mod job_dir;
mod lock;
mod output;
pub mod saved_ends;
mod start;
pub mod sweep_helper;

pub use cleanup::clean_up_dead_starter;
pub use connect::{StarterConnectError, StarterDisconnect};
pub use control::{ReportCursor, StarterControlClient, StarterControlEvent};
pub use find::{DiscoveredJobDir, StarterLiveness, find_starters, starter_liveness};
pub use gpus::GpuAccessController;
pub use job_dir::{NodeJobDir, NodeJobDirs};
pub use lock::{StarterLock, StarterLockBusy};
pub use output::{StarterOutputEvent, StarterOutputReader};
pub use start::{PendingStarter, StarterStartError, start, start_with_binding_choice};

/// The name of a starter's socket in its job's directory.
pub const SOCKET_FILE: &str = "starter.sock";
/// The name of the file that a starter keeps locked.
pub const LOCK_FILE: &str = "starter.lock";
/// The argument that makes the starter's program act as the [`sweep_helper`].
pub const SWEEP_ROLE_ARG: &str = "sweep";
/// The argument that makes the starter's program serve a directory.
pub const SERVE_ROLE_ARG: &str = "serve";
/// The starter's command-line option that says how long it lives before it gets its first lease, in ms.
pub const FIRST_LEASE_OPTION: &str = "--first-lease-ms";
/// The starter's command-line option that turns CPU binding off, for CPUs that are not this machine's: they only appear
/// in the ranks' environment.
pub const RECORD_BINDINGS_OPTION: &str = "--record-bindings";
