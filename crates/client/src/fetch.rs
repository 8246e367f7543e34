//! Copies a job's results into a directory on this host, from the nodes that made them or from nodes that hold copies.

use crate::nodes::{NodeConnector, SharedNodeList};
use dc_model::cluster::{NodeRow, NodeState};
use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use dc_node_client::client::NodeDialTarget;
use dc_node_client::fetch::{FetchRetryTimeout, ResultFetchOutcome, ResultToFetch, fetch_results};
use dc_spool::result::ResultStore;
use dc_sys::files::OpenDir;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an unresponsive node is tried before checking whether it is lost.
const NODE_FETCH_TRY_DURATION: Duration = Duration::from_secs(1);
/// How long to keep asking for a result that no node delivers, although no node is lost.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// A subtask's committed result, with the attempt and the node that made it.
#[derive(Clone, Copy, Debug)]
pub struct LocatedResult {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub meta: ResultMeta,
    /// The node that made the result, if known.
    pub node: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ResultDownloadError {
    /// These results must be computed again, for the given reason. Results already fetched are kept.
    Lost(Vec<SubtaskId>, String),
    Failed(String),
}

pub struct ResultFetcher {
    pub job: JobUuid,
    pub connector: Arc<dyn NodeConnector>,
    pub nodes: SharedNodeList,
    /// Whether results that no node could deliver were already recomputed once. A second time would not help.
    pub has_recomputed: bool,
}

/// A result that is still to be fetched.
struct MissingResult {
    result: LocatedResult,
    /// The nodes that may have the result: the one that made it if known, otherwise all. The first is asked next.
    candidate_nodes: Vec<u32>,
    last_error: String,
}

impl MissingResult {
    fn to_request(&self) -> ResultToFetch {
        let LocatedResult { subtask, attempt, meta, .. } = self.result;
        ResultToFetch {
            node: self.candidate_nodes.first().copied().unwrap_or(u32::MAX),
            subtask,
            attempt,
            meta,
        }
    }

    fn node_name<'a>(&self, nodes: &'a BTreeMap<u32, NodeRow>) -> &'a str {
        match self.candidate_nodes.first().and_then(|node| nodes.get(node)) {
            Some(row) => &row.name,
            None => "a node",
        }
    }
}

impl ResultFetcher {
    /// Copies these results into a job's directory, and verifies them. Blocks until done.
    pub fn fetch_into(
        &self,
        wanted: &[LocatedResult],
        dir: &OpenDir,
        is_stopped: impl Fn() -> bool,
    ) -> Result<(), ResultDownloadError> {
        let results = ResultStore::open(dir, self.job)
            .map_err(|error| ResultDownloadError::Failed(error.to_string()))?;
        let started_at = Instant::now();
        let all_nodes: Vec<_> = self.nodes.get().into_keys().collect();
        let missing = |result: &LocatedResult| {
            let candidate_nodes = match result.node {
                Some(node) => vec![node],
                None => all_nodes.clone(),
            };
            (
                result.subtask,
                MissingResult {
                    result: *result,
                    candidate_nodes,
                    last_error: "its node is unknown".to_owned(),
                },
            )
        };
        let mut missing: BTreeMap<_, _> = wanted.iter().map(missing).collect();
        let mut has_searched = false;
        loop {
            let nodes = self.nodes.get();
            let mut lost = BTreeMap::new();
            let wanted: Vec<ResultToFetch> = missing.values().map(MissingResult::to_request).collect();
            let candidate_nodes = self.resolve_node_addresses(&nodes, &wanted, &mut missing);
            let fetched = fetch_results(
                self.job,
                &wanted,
                &candidate_nodes,
                &results,
                FetchRetryTimeout(NODE_FETCH_TRY_DURATION),
                |one, outcome| match outcome {
                    ResultFetchOutcome::Fetched => drop(missing.remove(&one.subtask)),
                    ResultFetchOutcome::Lost(why) => drop(lost.insert(one.subtask, why)),
                },
            );
            fetched.map_err(|error| ResultDownloadError::Failed(error.to_string()))?;
            if missing.is_empty() {
                return Ok(());
            }
            for (subtask, why) in lost {
                if let Some(one) = missing.get_mut(&subtask) {
                    one.last_error = format!("{}: {why}", one.node_name(&nodes));
                    one.candidate_nodes.rotate_left(1);
                }
            }
            let is_overdue = started_at.elapsed() >= FETCH_TIMEOUT;
            // Search for copies at the first failure, and again before abandoning a result.
            if !std::mem::replace(&mut has_searched, true)
                || self.check_for_lost_results(&missing, is_overdue, false).is_err()
            {
                self.fetch_copies(&mut missing, &results, &is_stopped)?;
                if missing.is_empty() {
                    return Ok(());
                }
            }
            self.check_for_lost_results(&missing, is_overdue, is_stopped())?;
            std::thread::park_timeout(NODE_FETCH_TRY_DURATION / 4);
        }
    }

    /// Asks the nodes in turn for copies of the missing results. A node's partner is normally the next one by name.
    fn fetch_copies(
        &self,
        missing: &mut BTreeMap<SubtaskId, MissingResult>,
        results: &ResultStore,
        is_stopped: impl Fn() -> bool,
    ) -> Result<(), ResultDownloadError> {
        let nodes = self.nodes.get();
        let first = match missing.values().next() {
            Some(result) => result.node_name(&nodes),
            None => "",
        };
        let mut ring: Vec<&NodeRow> = nodes.values().filter(|row| row.state != NodeState::Lost).collect();
        ring.sort_by_key(|row| (*row.name <= *first, &row.name));
        for row in ring.into_iter().take_while(|_| !is_stopped()) {
            let of_others = missing.values().filter(|one| one.result.node != Some(row.number));
            let wanted: Vec<ResultToFetch> =
                of_others.map(|one| ResultToFetch { node: row.number, ..one.to_request() }).collect();
            if wanted.is_empty() {
                continue;
            }
            let Ok(at) = self.connector.resolve_address(row) else { continue };
            let at = BTreeMap::from([(row.number, at)]);
            let on_outcome = |one: ResultToFetch, outcome| {
                if outcome == ResultFetchOutcome::Fetched {
                    missing.remove(&one.subtask);
                }
            };
            fetch_results(
                self.job,
                &wanted,
                &at,
                results,
                FetchRetryTimeout(NODE_FETCH_TRY_DURATION),
                on_outcome,
            )
            .map_err(|error| ResultDownloadError::Failed(error.to_string()))?;
        }
        Ok(())
    }

    /// Resolves the addresses of the nodes from which results are to be fetched. If that fails for a node, the reason
    /// is stored with its missing results.
    fn resolve_node_addresses(
        &self,
        nodes: &BTreeMap<u32, NodeRow>,
        wanted: &[ResultToFetch],
        missing: &mut BTreeMap<SubtaskId, MissingResult>,
    ) -> BTreeMap<u32, NodeDialTarget> {
        let mut found = BTreeMap::new();
        for one in wanted {
            let Some(row) = nodes.get(&one.node).filter(|_| !found.contains_key(&one.node)) else { continue };
            match self.connector.resolve_address(row) {
                Ok(at) => drop(found.insert(one.node, at)),
                Err(why) => {
                    if let Some(one) = missing.get_mut(&one.subtask) {
                        one.last_error = format!("{}: {why}", row.name);
                    }
                }
            }
        }
        found
    }

    /// Fails if missing results must be recomputed or given up. Results of lost nodes are recomputed at once; others
    /// when the fetch is overdue, and only once.
    fn check_for_lost_results(
        &self,
        missing: &BTreeMap<SubtaskId, MissingResult>,
        is_overdue: bool,
        is_stopped: bool,
    ) -> Result<(), ResultDownloadError> {
        let nodes = self.nodes.get();
        let is_lost = |node: &u32| nodes.get(node).is_none_or(|row| row.state == NodeState::Lost);
        let of_lost: Vec<&MissingResult> =
            missing.values().filter(|one| one.candidate_nodes.iter().all(is_lost)).collect();
        if let Some(first) = of_lost.first() {
            let why = format!("{} is lost", first.node_name(&nodes));
            return Err(ResultDownloadError::Lost(
                of_lost.iter().map(|one| one.result.subtask).collect(),
                why,
            ));
        }
        match missing.first_key_value() {
            Some((_, first)) if is_overdue && !self.has_recomputed => {
                Err(ResultDownloadError::Lost(missing.keys().copied().collect(), first.last_error.clone()))
            }
            Some((subtask, first)) if is_overdue || is_stopped => Err(ResultDownloadError::Failed(format!(
                "the result of subtask {subtask} cannot be fetched: {}",
                first.last_error
            ))),
            _ => Ok(()),
        }
    }
}
