//! Sends copies to this node's partner. If the partner is unreachable or refuses a copy, the next node takes its place.
//!
//! A job's user can change its files at any time, so nothing here waits for the user's processes, and the announced
//! length of a file is always sent.

use super::super::nodes::KnownNodes;
use super::backlog::CopyItem;
use super::store::{CopyStore, ResultOwner};
use dc_model::JobUuid;
use dc_model::cluster::data::{CHUNK_BYTES_MAX, DataReply, DataRequest, NodeAddress};
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_node_client::clock;
use dc_node_client::dial::dial;
use dc_spool::layout;
use dc_starter::client::NodeJobDirs;
use dc_starter::transfer::location::{CONNECT_TIMEOUT_NS, upload_file};
use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use tracing::debug;

/// How many nodes at most are tried as the destination of one copy.
pub(super) const PARTNERS_TRIED_MAX: usize = 4;

/// Which node gets the copies of this node's checkpoints and results.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum CopyTarget {
    /// The next node by name.
    NextNode,
    Named(String),
    /// No copies are made, for this reason.
    Nowhere(&'static str),
}

/// The outcome of offering one checkpoint or result to the partner nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum CopyOutcome {
    /// Copied to the node of this name.
    Copied(String),
    /// The item's file was removed meanwhile, or is not on this node.
    Missing,
    /// Every partner refused the item; retrying does not help.
    Refused(String),
    /// No partner has answered.
    Unanswered(String),
}

#[derive(Debug)]
pub(super) struct PartnerNodes {
    known_nodes: KnownNodes,
    job_dirs: NodeJobDirs,
    target: CopyTarget,
    /// How many nodes a copy is offered to.
    pub tried_max: usize,
}

impl PartnerNodes {
    pub fn new(known_nodes: KnownNodes, job_dirs: NodeJobDirs, target: CopyTarget) -> Self {
        Self { known_nodes, job_dirs, target, tried_max: PARTNERS_TRIED_MAX }
    }

    pub fn are_disabled(&self) -> bool {
        matches!(self.target, CopyTarget::Nowhere(_))
    }

    /// All other nodes in the order in which copies are offered to them: the partner, followed by its substitutes.
    pub fn partner_candidates(&self) -> Vec<NodeAddress> {
        let mut ring = self.known_nodes.other_nodes_in_ring_order();
        if let CopyTarget::Named(named) = &self.target
            && let Some(at) = ring.iter().position(|node| node.name == *named)
        {
            ring.rotate_left(at);
        }
        ring
    }

    /// Sends each checkpoint or result to the first node of `ring` that accepts it. The files are read from `store` if
    /// given, otherwise from the jobs' own directories.
    pub fn send(
        &self,
        ring: &[NodeAddress],
        items: Vec<(JobUuid, CopyItem)>,
        store: Option<&CopyStore>,
    ) -> Vec<(JobUuid, CopyItem, CopyOutcome)> {
        let (tried, untried) = match self.target {
            CopyTarget::Nowhere(why) => (0, CopyOutcome::Refused(why.to_owned())),
            _ => (self.tried_max, CopyOutcome::Unanswered(String::new())),
        };
        let mut all: Vec<_> = items.into_iter().map(|(job, item)| (job, item, untried.clone())).collect();
        for node in ring.iter().take(tried) {
            let is_open =
                |it: &CopyOutcome| matches!(it, CopyOutcome::Refused(_) | CopyOutcome::Unanswered(_));
            let mut open: VecDeque<_> = all.iter_mut().filter(|(.., outcome)| is_open(outcome)).collect();
            if open.is_empty() {
                break;
            }
            let sent = self.with_connection(node, |channel| {
                while let Some((job, item, outcome)) = open.front_mut() {
                    *outcome = match self.send_item(channel, *job, *item, store) {
                        Ok(true) => CopyOutcome::Copied(node.name.clone()),
                        Ok(false) => CopyOutcome::Missing,
                        Err(BlockingConnError::Refused(why)) => {
                            CopyOutcome::Refused(format!("{}: {why}", node.name))
                        }
                        Err(error) => return Err(error),
                    };
                    debug!(job = %crate::data::job_label(job), ?item, ?outcome, "a copy was offered");
                    open.pop_front();
                    channel.send_keep_alive_if_due(clock::boottime_ns())?;
                }
                Ok(())
            });
            if let Err(why) = sent {
                for (.., outcome) in open.into_iter().filter(|it| matches!(it.2, CopyOutcome::Unanswered(_)))
                {
                    *outcome = CopyOutcome::Unanswered(format!("{}: {why}", node.name));
                }
            }
        }
        all
    }

    /// Sends one checkpoint or result to a partner node; returns `false` if its file does not exist.
    fn send_item(
        &self,
        channel: &mut BlockingConn<'_>,
        job: JobUuid,
        item: CopyItem,
        store: Option<&CopyStore>,
    ) -> Result<bool, BlockingConnError> {
        let name = match item {
            CopyItem::Checkpoint(subtask, restart) | CopyItem::Held { subtask, restart, .. } => {
                format!(
                    "{}/{}/{}",
                    layout::CHECKPOINT_DIR,
                    layout::subtask_dir_name(subtask),
                    layout::checkpoint(restart)
                )
            }
            CopyItem::Result(it) => {
                format!("{}/{}", layout::RESULT_DIR, layout::result(it.subtask, it.attempt))
            }
            CopyItem::Probe => return Ok(true),
        };
        let Ok((uid, bytes, file)) = self.open(job, &name, store) else { return Ok(false) };
        let from = self.known_nodes.own_name().to_owned();
        let put = |subtask, restart, from, retained, is_forwarded| DataRequest::PutCopy {
            job,
            subtask,
            restart,
            bytes,
            from,
            retained,
            is_forwarded,
        };
        let request = match item {
            CopyItem::Checkpoint(subtask, restart) => {
                put(subtask, restart, from, Vec::new(), store.is_some())
            }
            CopyItem::Held { subtask, restart, other } => {
                put(subtask, restart, from, other.into_iter().chain([restart]).collect(), store.is_some())
            }
            CopyItem::Result(it) => {
                DataRequest::PutResult { job, subtask: it.subtask, attempt: it.attempt, uid, bytes, from }
            }
            CopyItem::Probe => return Ok(true),
        };
        upload_file(channel, &request, &mut |take| {
            let chunk = |at| read_or_zeroes(&file, at, (bytes - at).min(CHUNK_BYTES_MAX as u64) as usize);
            (0..bytes).step_by(CHUNK_BYTES_MAX).map(chunk).try_for_each(take)
        })?;
        Ok(true)
    }

    /// Opens a job's file. Returns its user (where jobs belong to several), its length and the file.
    fn open(
        &self,
        job: JobUuid,
        name: &str,
        store: Option<&CopyStore>,
    ) -> std::io::Result<(Option<u32>, u64, File)> {
        let (job_dir, uid) = match store.map(|store| store.job_dir_and_owner(job)) {
            Some((job_dir, Some(ResultOwner::User(uid)))) => (job_dir, Some(uid)),
            Some((_, None)) if name.starts_with(layout::RESULT_DIR) => {
                return Err(std::io::ErrorKind::NotFound.into());
            }
            Some((job_dir, _)) => (job_dir, None),
            None => {
                let job_dir = self.job_dirs.open(job)?;
                let stat =
                    job_dir.belongs_to_other_user().then(|| job_dir.dir().symlink_metadata()).transpose()?;
                (job_dir, stat.map(|stat| stat.uid()))
            }
        };
        let file = job_dir.open_in_job(name)?;
        Ok((uid, file.metadata()?.len(), file))
    }

    /// Sends a message to these nodes, ignoring errors: copies that are not removed this way expire.
    pub fn send_to_nodes<'a>(&self, names: impl Iterator<Item = &'a str>, message: &DataRequest) {
        for name in names {
            let Some(node) =
                self.known_nodes.other_nodes_in_ring_order().into_iter().find(|node| node.name == name)
            else {
                continue;
            };
            let _ = self.with_connection(&node, |channel| {
                channel.send(message)?;
                channel.receive::<DataReply>(CONNECT_TIMEOUT_NS).map(drop)
            });
        }
    }

    fn with_connection(
        &self,
        node: &NodeAddress,
        exchange: impl FnOnce(&mut BlockingConn<'_>) -> Result<(), BlockingConnError>,
    ) -> Result<(), String> {
        let at = self.known_nodes.dial_target(node).ok_or("its address or key is not known")?;
        let mut conn = dial(&at).map_err(|error| error.to_string())?;
        let mut channel =
            BlockingConn::dialled(&mut conn, CONNECT_TIMEOUT_NS).map_err(|error| error.to_string())?;
        exchange(&mut channel).map_err(|error| error.to_string())?;
        channel.close();
        Ok(())
    }
}

/// Reads a chunk of a file, and pads a short read with zeros so that the connection stays usable for other jobs. The
/// checksum reveals the damage.
fn read_or_zeroes(file: &File, at: u64, bytes: usize) -> Vec<u8> {
    let mut chunk = vec![0; bytes];
    let mut filled = 0;
    while let Some(rest) = chunk.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, at + filled as u64) {
            Ok(count) if count > 0 => filled += count,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            _ => break,
        }
    }
    chunk
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_shrinks_keeps_its_announced_length() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("f");
        std::fs::write(&path, "abc").unwrap();
        assert_eq!(read_or_zeroes(&File::open(&path).unwrap(), 1, 4), *b"bc\0\0");
    }
}
