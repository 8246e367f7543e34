//! Ways into a running job: `dcctl stacks` and `dcrun --overlap`. Both find the job's nodes, and send one request
//! to its starter on each (`dcd/starter/src/visit/`).

mod find;
mod overlap;
mod stacks;
mod tree;

pub use overlap::run as overlap;
pub use stacks::run as stacks;

use dc_client::nodes::{Nodes, Reach};
use dc_model::cluster::NodeRow;
use dc_model::{JobUuid, SubtaskId, VERSION_6};
use dc_net::Conn;
use dc_node_client::line::{Line, LineError};
use dc_starter::visit;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Time for connecting to a node, in ns.
const CONNECT_NS: u64 = 10_000_000_000;

/// A job that has ranks running.
struct Job {
    uuid: JobUuid,
    /// Such as `job 12`.
    title: String,
    /// In the order of their first ranks.
    sites: Vec<Site>,
    /// If tasks of an array were named: their indices.
    tasks: Option<BTreeMap<SubtaskId, u32>>,
}

/// A host with ranks of a job.
struct Site {
    name: String,
    /// `None`: dcrun runs the job on this machine.
    node: Option<(NodeRow, Arc<Nodes>)>,
}

impl Site {
    /// Connects and talks. An error is a line for the user, without the host's name.
    fn visit<T>(
        &self,
        job: JobUuid,
        runs_command: bool,
        talk: impl FnOnce(&mut Line<'_>) -> Result<T, LineError>,
    ) -> Result<T, String> {
        let mut conn = self.connect(job, runs_command)?;
        let line = Line::dialled(&mut conn, CONNECT_NS);
        let mut line = line.map_err(|error| format!("cannot connect: {error}"))?;
        if line.their_version() < VERSION_6 {
            return Err("its dcd is of an older release: upgrade it".to_owned());
        }
        let talked = talk(&mut line);
        line.close();
        talked.map_err(|error| match error {
            LineError::Refused(why) => why,
            LineError::Link(_) | LineError::Ended(_) if self.node.is_none() => visit::ENDED.to_owned(),
            error => format!("the connection is lost: {error}"),
        })
    }

    fn connect(&self, job: JobUuid, runs_command: bool) -> Result<Conn, String> {
        match &self.node {
            None => {
                let conn = visit::connect(job, runs_command).map_err(|error| error.to_string())?;
                conn.ok_or_else(|| visit::ENDED.to_owned())
            }
            Some((row, nodes)) => {
                let at = nodes.at(row).map_err(|error| error.to_string())?;
                dc_node_client::dial::dial(&at).map_err(|error| error.to_string())
            }
        }
    }
}
