//! Why dcd does not start.

use super::facts::BootIdError;
use super::state_dir::NodeStateDirError;
use super::uplink::UplinkError;
use dc_host::topology::TopologyError;
use dc_starter::spawn::StarterSpawnError;
use std::io;
use thiserror::Error;

/// Why dcd cannot start. Each message is one line: what failed, where, and what to do.
#[derive(Debug, Error)]
pub enum NodeDaemonError {
    #[error(transparent)]
    State(#[from] NodeStateDirError),
    #[error(transparent)]
    Uplink(#[from] UplinkError),
    #[error(transparent)]
    Topology(#[from] TopologyError),
    #[error(transparent)]
    Starter(#[from] StarterSpawnError),
    #[error(transparent)]
    Boot(#[from] BootIdError),
    #[error(
        "{name} cannot be a node's name: letters, digits, '.', '_' and '-', at most 64, a letter or digit first"
    )]
    Name {
        /// The name, escaped.
        name: String,
    },
    /// dc-exec cannot be combined with another setting.
    #[error("{0}")]
    Exec(&'static str),
    #[error(transparent)]
    Port(#[from] crate::data::PeerPortError),
    #[error("cannot list the jobs in {path}: {source}")]
    Jobs {
        /// The jobs' directory, escaped.
        path: String,
        source: io::Error,
    },
    #[error("cannot {what}: {source}")]
    Os { what: &'static str, source: io::Error },
}
