//! How nodes are reached: for the output and input of a job's ranks, and for results.

use dc_data::client::{NodeAt, Stream};
use dc_model::JobUuid;
use dc_model::cluster::NodeRow;
use dc_model::wire::OutputAt;
use thiserror::Error;

/// Why a node cannot be connected to, in one line.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{0}")]
pub struct Unreached(pub String);

/// The way to nodes. Calls may block for as long as connecting takes.
pub trait Reach: Send + Sync {
    /// A connection for the streams of a job's ranks on a node, which continues after `have`.
    fn streams(&self, node: &NodeRow, job: JobUuid, have: Option<OutputAt>) -> Result<Stream, Unreached>;

    /// A node's address, and how to connect to it.
    fn at(&self, node: &NodeRow) -> Result<NodeAt, Unreached>;
}
