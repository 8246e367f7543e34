//! The nodes that a cluster can give a job, which determine all defaults that depend on cores.

use super::auto_cores;
use crate::prepare::JobSetupError;
use crate::prepare::plan::PredictionCores;
use crate::prepare::work::{BuiltSubtasks, build_subtasks};
use crate::request::{NewJobRequest, SubtaskSource};
use dc_model::cluster::{NodeRequest, NodeRow, NodeState};
use dc_model::job::JobRecord;
use dc_model::syntax::size;
use dc_model::{CpuBind, Subtask, SubtaskId, Topology};
use std::path::Path;

/// Cores that a cluster is assumed to have before any node has registered.
const ASSUMED_CLUSTER_CORES: u32 = 1 << 16;

/// The resources that a cluster can offer a job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ClusterOffer {
    /// The eligible nodes, by descending cores; empty if no node has ever registered.
    nodes: Vec<NodeRow>,
    /// The cores of each node.
    cores: Vec<u32>,
    /// The most memory of one node, in bytes.
    memory_bytes_max: u64,
}

impl ClusterOffer {
    /// Selects the nodes that match this request.
    ///
    /// # Errors
    /// If no node, or too few, can ever run the job.
    pub(crate) fn new(nodes: &[NodeRow], request: &NodeRequest) -> Result<Self, JobSetupError> {
        Self::for_subtask(nodes, request, 0, 0)
    }

    /// Like [`Self::new`], but a job whose `-c` or `--mem` fits no present node is offered those that are away too.
    pub(crate) fn for_new_job(nodes: &[NodeRow], job: &NewJobRequest) -> Result<Self, JobSetupError> {
        let cores = job.options.cores;
        let mem_bytes = job.memory.bytes_for(cores).unwrap_or(u64::MAX);
        Self::for_subtask(nodes, &job.nodes.node_request, cores, mem_bytes)
    }

    fn for_subtask(
        nodes: &[NodeRow],
        request: &NodeRequest,
        cores: u32,
        mem_bytes: u64,
    ) -> Result<Self, JobSetupError> {
        if nodes.is_empty() {
            // The scheduler lets the job wait until nodes come that can run it.
            return Ok(Self {
                nodes: Vec::new(),
                cores: vec![ASSUMED_CLUSTER_CORES],
                memory_bytes_max: u64::MAX,
            });
        }
        let names = |list: &[String]| nodes.iter().filter(|node| list.contains(&node.name)).count();
        if let Some(name) = request.only.iter().find(|name| nodes.iter().all(|node| node.name != **name)) {
            return Err(JobSetupError::NoSuchNode { option: "-w", name: name.clone() });
        }
        if names(&request.except) < request.except.len()
            && let Some(name) =
                request.except.iter().find(|name| nodes.iter().all(|node| node.name != **name))
        {
            return Err(JobSetupError::NoSuchNode { option: "-x", name: name.clone() });
        }
        let allowed: Vec<&NodeRow> = nodes.iter().filter(|node| request.allows_node(&node.name)).collect();
        if allowed.is_empty() {
            return Err(JobSetupError::NoNodes);
        }
        if request.nodes_min as usize > allowed.len() {
            return Err(JobSetupError::TooFewNodes { min: request.nodes_min, nodes: allowed.len() });
        }
        // Present nodes tell more about what the job will get than those that may come back.
        let is_there = |node: &&&NodeRow| {
            matches!(node.state, NodeState::Up | NodeState::Suspect)
                || node.shown_state().is_placeholder()
                || node.shown_state() == NodeState::Rebooting
        };
        let there: Vec<&NodeRow> = allowed.iter().filter(is_there).copied().collect();
        let has_room = there.iter().any(|node| node.cores >= cores && node.memory_bytes >= mem_bytes);
        let of = if has_room { &there } else { &allowed };
        let memory_bytes_max = of.iter().map(|node| node.memory_bytes).max().unwrap_or(0);
        let mut nodes: Vec<NodeRow> = of.iter().copied().cloned().collect();
        nodes.sort_by(|a, b| b.cores.cmp(&a.cores).then_with(|| a.name.cmp(&b.name)));
        if request.nodes_max > 0 {
            nodes.truncate(request.nodes_max as usize);
        }
        Ok(Self { cores: nodes.iter().map(|node| node.cores.max(1)).collect(), nodes, memory_bytes_max })
    }

    /// Builds the subtasks, and sets the number of ranks if the user left it open.
    pub(crate) fn build_subtasks(
        &self,
        job: &mut NewJobRequest,
        cwd: &Path,
    ) -> Result<BuiltSubtasks, JobSetupError> {
        if self.nodes.is_empty() && job.ranks.is_none() && matches!(job.work, SubtaskSource::Domain { .. }) {
            return Err(JobSetupError::CoresUnknown);
        }
        if self.nodes.is_empty() && auto_cores::uses_auto_cores(job) {
            return Err(JobSetupError::AutoCoresUnknown);
        }
        let is_on_one = job.options.mpi.is_some_and(|family| !family.is_native());
        set_default_rank_count(job, self, is_on_one);
        job.options.ranks_min = job.options.ranks_min.filter(|_| !is_on_one);
        check_node_has_cores(job, job.options.cores, self, || "a subtask".to_owned())?;
        let usable = if is_on_one { &self.cores[..1] } else { &self.cores };
        let machine =
            &mut || Ok(self.combined_topology(job.nodes.node_request.ranks_per_node, job.options.cores));
        let built = build_subtasks(job, cwd, usable, machine)?;
        check_subtasks_fit_nodes(job, built.subtasks.iter(), self)?;
        Ok(built)
    }

    /// The idle nodes on which this job's plan is simulated.
    pub(crate) fn prediction_cores(
        &self,
        record: &JobRecord,
        request: &NodeRequest,
    ) -> PredictionCores<'static> {
        PredictionCores::for_cluster(record, &self.nodes, request)
    }

    /// The nodes that the job may use.
    #[must_use]
    pub(crate) fn nodes(&self) -> &[NodeRow] {
        &self.nodes
    }

    /// Cores of the largest node.
    fn largest_node_cores(&self) -> u32 {
        self.cores.first().copied().unwrap_or(1)
    }

    /// Returns the offered cores as the topology of one machine. Each node contributes at most `per_node` ranks of
    /// `cores` cores each.
    pub(crate) fn combined_topology(&self, per_node: u32, cores: u32) -> Topology {
        let most = if per_node == 0 { u32::MAX } else { per_node.saturating_mul(cores.max(1)) };
        let total = self.cores.iter().fold(0u32, |sum, cores| sum.saturating_add((*cores).min(most))).max(1);
        Topology::uniform(total, total, total)
    }
}

/// Sets the number of ranks, if it was not given.
fn set_default_rank_count(job: &mut NewJobRequest, offer: &ClusterOffer, is_on_one: bool) {
    let request = &mut job.nodes.node_request;
    match (&job.work, job.ranks) {
        // Workers take all cores of their nodes.
        _ if job.options.items.is_some() => {}
        // As in srun: one rank per node, or `--ntasks-per-node` of them.
        (SubtaskSource::Plain, None) if request.nodes_min > 0 || request.ranks_per_node > 0 => {
            request.ranks_per_node = request.ranks_per_node.max(1);
            job.ranks = Some(request.nodes_min.max(1).saturating_mul(request.ranks_per_node));
        }
        // An MPI's own launcher starts ranks on one node.
        (SubtaskSource::Domain { .. }, None) if is_on_one => {
            job.ranks = Some((offer.largest_node_cores() / job.options.cores.max(1)).max(1));
        }
        (SubtaskSource::Domain { .. }, None) if job.options.mpi.is_some() => {
            job.ranks = fewer_ranks_than_cores_allow(job, offer);
        }
        _ => {}
    }
}

/// The MPI ranks that the nodes have room for, if those are fewer than the sum of their cores suggests.
fn fewer_ranks_than_cores_allow(job: &NewJobRequest, offer: &ClusterOffer) -> Option<u32> {
    if job.options.oversubscribe || job.options.node.rebalance || auto_cores::uses_auto_cores(job) {
        return None;
    }
    let cores = job.options.cores.max(1);
    let ranks_per_node = job.nodes.node_request.ranks_per_node;
    let rank_bytes = job.memory.bytes_for(cores)?;
    let mut ranks = 0u32;
    for node in &offer.nodes {
        let mut fitting = node.cores / cores;
        if ranks_per_node > 0 {
            fitting = fitting.min(ranks_per_node);
        }
        if let Some(by_memory) = node.memory_bytes.checked_div(rank_bytes) {
            fitting = by_memory.min(fitting.into()) as u32;
        }
        for (name, count) in job.options.resources.iter() {
            fitting = fitting.min(node.resources.get(name).unwrap_or(0) / count.max(1));
        }
        ranks = ranks.saturating_add(fitting);
    }
    let by_all_cores = offer.combined_topology(ranks_per_node, cores).cores.len() as u32 / cores;
    if (1..by_all_cores).contains(&ranks) { Some(ranks) } else { None }
}

/// Checks that some node has enough cores.
fn check_node_has_cores(
    job: &NewJobRequest,
    cores: u32,
    offer: &ClusterOffer,
    what: impl FnOnce() -> String,
) -> Result<(), JobSetupError> {
    // Hardware threads and CPUs by number are the nodes' own; the scheduler knows them.
    let counts_cores = !matches!(job.options.bind, Some(CpuBind::Thread | CpuBind::Fixed(_)));
    if counts_cores && cores > offer.largest_node_cores() {
        return Err(JobSetupError::NodeCores { what: what(), cores, most: offer.largest_node_cores() });
    }
    Ok(())
}

/// Checks that each subtask fits on some node.
fn check_subtasks_fit_nodes<'a>(
    job: &NewJobRequest,
    subtasks: impl Iterator<Item = &'a Subtask>,
    offer: &ClusterOffer,
) -> Result<(), JobSetupError> {
    for (id, subtask) in (0..).map(SubtaskId).zip(subtasks) {
        check_node_has_cores(job, subtask.cores, offer, || format!("subtask {}", subtask.display_name(id)))?;
        if subtask.mem_bytes > offer.memory_bytes_max {
            return Err(JobSetupError::NodeMemory {
                what: format!("subtask {}", subtask.display_name(id)),
                wanted: size::format_size(subtask.mem_bytes),
                most: size::format_size(offer.memory_bytes_max >> 20 << 20),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, cores: u32, state: NodeState) -> NodeRow {
        NodeRow { name: name.to_owned(), cores, state, memory_bytes: 1 << 30, ..NodeRow::default() }
    }

    fn offer(request: &NodeRequest) -> Result<Vec<u32>, String> {
        let nodes = [
            node("a", 4, NodeState::Up),
            node("b", 8, NodeState::Up),
            node("c", 64, NodeState::Lost),
            node("d", 2, NodeState::Up),
        ];
        ClusterOffer::new(&nodes, request).map(|offer| offer.cores).map_err(|error| error.to_string())
    }

    #[test]
    fn offer_follows_node_request() {
        let request = NodeRequest::default();
        assert_eq!(offer(&request), Ok(vec![8, 4, 2]));
        assert_eq!(offer(&NodeRequest { nodes_max: 1, ..request.clone() }), Ok(vec![8]));
        assert_eq!(
            offer(&NodeRequest { only: vec!["c".into()], ..request.clone() }),
            Ok(vec![64]),
            "it may come back"
        );
        assert_eq!(offer(&NodeRequest { except: vec!["b".into()], ..request.clone() }), Ok(vec![4, 2]));
        let few = offer(&NodeRequest { nodes_min: 5, ..request.clone() }).unwrap_err();
        assert!(few.contains("--ntasks-per-node"), "{few}");
        let none = offer(&NodeRequest { only: vec!["x".into()], ..request }).unwrap_err();
        assert!(none.contains('x') && none.contains("dcinfo"), "{none}");
    }

    #[test]
    fn a_subtask_may_be_as_large_as_a_node_that_is_away() {
        let large = NodeRow { memory_bytes: 8 << 30, ..node("b", 8, NodeState::Lost) };
        let nodes = [node("a", 2, NodeState::Up), large];
        for (cores, mem_bytes, wanted) in [(2, 0, vec![2]), (3, 0, vec![8, 2]), (1, 2 << 30, vec![8, 2])] {
            let offer = ClusterOffer::for_subtask(&nodes, &NodeRequest::default(), cores, mem_bytes).unwrap();
            assert_eq!(offer.cores, wanted);
        }
    }

    #[test]
    fn ranks_per_node_limits_offered_cores() {
        let offer = ClusterOffer { nodes: Vec::new(), cores: vec![8, 2], memory_bytes_max: 0 };
        assert_eq!(offer.combined_topology(0, 1).cores.len(), 10);
        assert_eq!(offer.combined_topology(1, 2).cores.len(), 4);
        assert_eq!(offer.combined_topology(4, 1).cores.len(), 6);
    }
}
