//! Before a restarted attempt is launched: asks all nodes for newer checkpoints than the local ones, and
//! stores them in the job's directory, where the starter finds them. Nodes that do not answer within seconds
//! are skipped: resuming from an older checkpoint, or from none, is also correct.

use super::super::nodes::KnownNodes;
use super::store::CopyStore;
use dc_model::cluster::data::NodeAddress;
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_net::LinkConn;
use dc_node_client::blocking::BlockingConnError;
use dc_node_client::clock;
use dc_spool::layout;
use dc_starter::client::{NodeJobDir, NodeJobDirs};
use dc_starter::transfer::location::{CheckpointLocation, copy_checkpoint};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tracing::{debug, info};

/// Number of nodes that are asked for checkpoints at the same time.
const PARALLEL_QUERIES: usize = 16;
/// Timeout for the job's directory or starter to appear, in ns; another thread creates it.
const JOB_DIR_TIMEOUT_NS: u64 = 10_000_000_000;

#[derive(Debug)]
pub(crate) struct CheckpointFetcher {
    pub known_nodes: KnownNodes,
    pub nodes: Vec<NodeAddress>,
    pub store: CopyStore,
    pub job_dirs: NodeJobDirs,
}

type CheckpointHolders = BTreeMap<SubtaskId, BTreeMap<Restart, Vec<usize>>>;

impl CheckpointFetcher {
    /// Fetches checkpoints newer than the local ones, from attempts before those in `launches`. `all`:
    /// fetches every set that all these subtasks have, as all ranks of a gang need the same step. Ends early when
    /// `stop` is set.
    pub fn fetch(&self, job: JobUuid, launches: &[(SubtaskId, Attempt)], all: bool, stop: &AtomicBool) {
        let mut found = self.query_nodes(job, launches);
        let local_copies = self.store.checkpoints_of(job).and_then(|local_copies| {
            CheckpointLocation::Local(local_copies).list_newest(launches, || Ok(())).ok()
        });
        for (subtask, restart) in local_copies.unwrap_or_default() {
            found.entry(subtask).or_default().entry(restart).or_default();
        }
        if found.is_empty() {
            return;
        }
        let mut conn = None;
        let Some(mut own) = self.open_own_checkpoints(job, &mut conn, stop) else { return };
        let mut here: BTreeMap<SubtaskId, BTreeSet<Restart>> = BTreeMap::new();
        for (subtask, restart) in own.list_newest(launches, || Ok(())).unwrap_or_default() {
            if !matches!(&own, CheckpointLocation::Local(own) if own.open_verified(subtask, restart).is_err())
            {
                here.entry(subtask).or_default().insert(restart);
            }
        }
        let has = |subtask: &SubtaskId, restart: &Restart| {
            let elsewhere = found.get(subtask).into_iter().flat_map(BTreeMap::keys);
            let mut known = elsewhere.chain(here.get(subtask).into_iter().flatten());
            // A subtask that a resume has added has none, and gets empty ones from its starter.
            known.clone().next().is_none() || known.any(|known| known == restart)
        };
        let mut sets: BTreeSet<Restart> = found.values().flat_map(BTreeMap::keys).copied().collect();
        sets.retain(|restart| all && launches.iter().all(|(subtask, _)| has(subtask, restart)));
        for (subtask, below) in launches {
            let here = here.remove(subtask).unwrap_or_default();
            let is_wanted = |restart: &Restart| match all {
                true => {
                    sets.contains(restart)
                        && !here.contains(restart)
                        && Some(restart.attempt) >= here.first().map(|it| it.attempt)
                }
                false => Some(restart) > here.last(),
            };
            let newest = found.get(subtask).into_iter().flatten().rev();
            for (restart, nodes) in newest.filter(|(restart, _)| is_wanted(restart)) {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                if restart.attempt < *below
                    && self.fetch_checkpoint(&mut own, job, *subtask, *restart, nodes)
                    && !all
                {
                    break;
                }
            }
        }
        own.close();
    }

    /// Opens the job's own checkpoints, waiting for its directory or starter to appear.
    fn open_own_checkpoints<'a>(
        &self,
        job: JobUuid,
        conn: &'a mut Option<LinkConn>,
        stop: &AtomicBool,
    ) -> Option<CheckpointLocation<'a>> {
        let exists = |job_dir: &NodeJobDir| {
            let has_record =
                !job_dir.belongs_to_other_user() && job_dir.dir().join(layout::JOB_FILE).exists();
            has_record || job_dir.connect().is_ok()
        };
        let end = clock::boottime_ns().saturating_add(JOB_DIR_TIMEOUT_NS);
        loop {
            if let Some(job_dir) = self.job_dirs.open(job).ok().filter(exists) {
                return CheckpointLocation::from_job_dir(&job_dir, conn).ok();
            }
            if clock::boottime_ns() >= end || stop.load(Ordering::Relaxed) {
                return None;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn query_nodes(&self, job: JobUuid, launches: &[(SubtaskId, Attempt)]) -> CheckpointHolders {
        let queue: Mutex<VecDeque<usize>> = Mutex::new((0..self.nodes.len()).collect());
        let found: Mutex<CheckpointHolders> = Mutex::default();
        let work = || {
            while let Some(index) = {
                let mut queue = queue.lock().unwrap_or_else(PoisonError::into_inner);
                queue.pop_front()
            } {
                let Some(node) = self.nodes.get(index) else { continue };
                // A busy node may have the only copy: it is asked twice, unless it has left meanwhile.
                let is_present =
                    || self.known_nodes.other_nodes_in_ring_order().iter().any(|it| it.name == node.name);
                let again = |error| {
                    if is_present() { self.list_checkpoints_on_node(node, job, launches) } else { Err(error) }
                };
                match self.list_checkpoints_on_node(node, job, launches).or_else(again) {
                    Ok(list) => {
                        let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
                        for (subtask, restart) in list {
                            found.entry(subtask).or_default().entry(restart).or_default().push(index);
                        }
                    }
                    Err(error) => debug!(node = %node.name, "cannot ask the node for checkpoints: {error}"),
                }
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..self.nodes.len().min(PARALLEL_QUERIES) {
                // With fewer threads fewer nodes are asked at once; with none, no node is asked.
                let _ = std::thread::Builder::new().name("copies".to_owned()).spawn_scoped(scope, work);
            }
        });
        found.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn list_checkpoints_on_node(
        &self,
        node: &NodeAddress,
        job: JobUuid,
        launches: &[(SubtaskId, Attempt)],
    ) -> Result<Vec<(SubtaskId, Restart)>, BlockingConnError> {
        let mut conn = None;
        let mut there =
            CheckpointLocation::from_remote_node(self.known_nodes.dial_target(node), job, &mut conn)?;
        let all = there.list_newest(launches, || Ok(()))?;
        there.close();
        Ok(all)
    }

    /// Fetches one checkpoint, from the copies on this node or from a node that has it.
    fn fetch_checkpoint(
        &self,
        own: &mut CheckpointLocation<'_>,
        job: JobUuid,
        subtask: SubtaskId,
        restart: Restart,
        nodes: &[usize],
    ) -> bool {
        if let Some(local_copies) = self.store.checkpoints_of(job)
            && copy_checkpoint(&mut CheckpointLocation::Local(local_copies), own, subtask, restart)
                .is_ok_and(|is_copied| is_copied)
        {
            info!(job = %crate::data::job_label(job), %subtask, %restart, "resuming from a checkpoint copy on this node");
            return true;
        }
        nodes.iter().filter_map(|index| self.nodes.get(*index)).any(|node| {
            let mut conn = None;
            let fetched = CheckpointLocation::from_remote_node(self.known_nodes.dial_target(node), job, &mut conn)
                .and_then(|mut there| copy_checkpoint(&mut there, own, subtask, restart));
            match &fetched {
                Ok(true) => info!(job = %crate::data::job_label(job), %subtask, %restart, node = %node.name, "resuming from a checkpoint copy"),
                Ok(false) => debug!(job = %crate::data::job_label(job), %subtask, %restart, node = %node.name, "the node no longer has the copy"),
                Err(error) => {
                    debug!(job = %crate::data::job_label(job), %subtask, %restart, node = %node.name, "cannot fetch a checkpoint copy: {error}");
                }
            }
            matches!(fetched, Ok(true))
        })
    }
}
