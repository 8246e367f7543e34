//! Exec sessions in a running job: `dcctl stacks` and `dcrun --overlap`. Both find the job's nodes, and send one
//! request to its starter on each.

mod find;
mod overlap;
mod stacks;

pub(super) use find::private_schedulers;
pub use overlap::run as overlap;
pub(crate) use stacks::run as stacks;

use dc_client::nodes::{NodeConnector, SocketNodeConnector};
use dc_model::cluster::NodeRow;
use dc_model::{JobUuid, SubtaskId};
use dc_net::LinkConn;
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_starter::exec_session;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The timeout for connecting to a node, in ns.
const CONNECT_TIMEOUT_NS: u64 = 10_000_000_000;

/// A job with running ranks, in which an exec session can be started.
struct ExecTargetJob {
    uuid: JobUuid,
    /// The job's label in messages, such as `job 12`.
    title: String,
    /// The job's hosts, in the order of their first ranks.
    hosts: Vec<ExecTargetHost>,
    /// The array index of each selected task, by subtask; `None` unless the user named array tasks.
    tasks: Option<BTreeMap<SubtaskId, u32>>,
}

/// A host on which ranks of a job run.
struct ExecTargetHost {
    name: String,
    /// How to reach the node; `None` if dcrun runs the job on this machine.
    node: Option<(NodeRow, Arc<SocketNodeConnector>)>,
}

impl ExecTargetHost {
    /// Connects to the job's starter and runs `exchange`. The error is a message for the user, without the host's name.
    fn with_session<T>(
        &self,
        job: JobUuid,
        runs_command: bool,
        exchange: impl FnOnce(&mut BlockingConn<'_>) -> Result<T, BlockingConnError>,
    ) -> Result<T, String> {
        let mut conn = self.connect(job, runs_command)?;
        let line = BlockingConn::dialled(&mut conn, CONNECT_TIMEOUT_NS);
        let mut line = line.map_err(|error| format!("cannot connect: {error}"))?;
        let result = exchange(&mut line);
        line.close();
        result.map_err(|error| match error {
            BlockingConnError::Refused(why) => why,
            BlockingConnError::Link(_) | BlockingConnError::Ended(_) if self.node.is_none() => {
                exec_session::JOB_ENDED_MESSAGE.to_owned()
            }
            error => format!("the connection is lost: {error}; dcinfo shows whether the node is up"),
        })
    }

    fn connect(&self, job: JobUuid, runs_command: bool) -> Result<LinkConn, String> {
        match &self.node {
            None => {
                let conn = exec_session::connect(job, runs_command).map_err(|error| error.to_string())?;
                conn.ok_or_else(|| exec_session::JOB_ENDED_MESSAGE.to_owned())
            }
            Some((row, nodes)) => {
                let at = nodes.resolve_address(row).map_err(|error| error.to_string())?;
                dc_node_client::dial::dial(&at).map_err(|error| error.to_string())
            }
        }
    }
}
