//! Asks the nodes whether they see a directory of this host, and adapts a job of `--map` to the answer.

use super::SchedulerSession;
use crate::event_loop::DcrunSession;
use crate::request::{NewJobRequest, RequestError, SubtaskSource};
use dc_client::log::NodeOutputReader;
use dc_client::nodes::SocketNodeConnector;
use dc_model::cluster::NodeRow;
use dc_sys::files::{escaped, shared};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After this time the nodes that were not asked count as unknown.
const PROBE_TIME_MAX: Duration = Duration::from_secs(3);

/// A new file that nodes are asked for. It is removed when this is dropped.
pub(super) struct DirectoryProbe {
    path: PathBuf,
    reader: NodeOutputReader,
}

impl DirectoryProbe {
    pub fn new(directory: &Path, scheduler: &SchedulerSession) -> Option<Self> {
        let connector = SocketNodeConnector::new(&scheduler.target, |_| {}).ok()?;
        let reader = NodeOutputReader::new(Some(Arc::new(connector)), nix::unistd::geteuid().as_raw());
        let (path, _) =
            shared::create_unforeseen(&directory.join(".dc-probe"), shared::new_private_file).ok()?;
        Some(Self { path, reader })
    }

    /// For each node that answers in time, whether it sees the file.
    pub fn answers(&mut self, nodes: &[NodeRow]) -> impl Iterator<Item = bool> {
        let deadline = Instant::now() + PROBE_TIME_MAX;
        let in_time = nodes.iter().take_while(move |_| Instant::now() < deadline);
        in_time.filter_map(|node| Some(self.reader.change_time_on(node, &self.path).ok()?.is_some()))
    }

    /// Whether some nodes answer, and none of them sees the file.
    pub fn is_seen_nowhere(&mut self, nodes: &[NodeRow]) -> bool {
        let mut answers = self.answers(nodes).peekable();
        answers.peek().is_some() && answers.all(|is_seen| !is_seen)
    }
}

impl Drop for DirectoryProbe {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Lets a map do without a shared directory, if a node is known to lack it.
pub(super) fn adapt_map(
    job: &mut NewJobRequest,
    spool: Option<&Path>,
    scheduler: &mut SchedulerSession,
    session: &DcrunSession<'_>,
) -> Result<(), RequestError> {
    let cwd = &session.at.cwd;
    let continues = session.run_options.continues;
    let sending = crate::prepare::map::with_programs_sent(job, cwd).filter(|_| !continues);
    let has_files = matches!(&job.work, SubtaskSource::Pieces(map) if continues || map.has_reducers() || map.has_pipes(cwd));
    if sending.is_none() && !has_files
        || dc_client::enrol_for_nodes(&scheduler.nodes, &mut scheduler.connection, &scheduler.target).is_err()
    {
        return Ok(());
    }
    let request = &job.nodes.node_request;
    let mut nodes = scheduler.nodes.clone();
    nodes.retain(|node| {
        !request.except.contains(&node.name) && (request.only.is_empty() || request.only.contains(&node.name))
    });
    let is_lacked = |probe: &mut DirectoryProbe| probe.answers(&nodes).any(|is_seen| !is_seen);
    if let Some(sending) = sending
        && DirectoryProbe::new(cwd, scheduler).as_mut().is_none_or(is_lacked)
    {
        *job = sending;
    }
    let named = cwd.join(spool.unwrap_or(Path::new(".")));
    let directory = named.ancestors().find(|path| path.is_dir()).unwrap_or(cwd);
    let SubtaskSource::Pieces(map) = &mut job.work else { return Ok(()) };
    let Some(mut probe) = DirectoryProbe::new(directory, scheduler).filter(|_| has_files) else {
        return Ok(());
    };
    let sharing_option = match continues {
        true => "--continue",
        // The ranks of such a cluster have no key for its scheduler or its nodes.
        false if scheduler.target.is_private && map.has_reducers() => "--reducers",
        false => {
            if is_lacked(&mut probe) {
                map.keep_files_on_nodes(scheduler.target.display_address());
            }
            return Ok(());
        }
    };
    if probe.is_seen_nowhere(&nodes) {
        let directory = escaped(directory);
        return Err(RequestError::Map(format!(
            "no node sees {directory}: use a shared directory, or leave {sharing_option} out"
        )));
    }
    Ok(())
}
