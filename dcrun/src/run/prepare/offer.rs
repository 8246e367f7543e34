//! The nodes that a cluster can give a job, which determine all defaults that depend on cores.

use super::plan::Cores;
use super::work::{Made, make};
use super::{SetupError, auto_cores};
use crate::run::request::{NewJob, Work};
use dc_model::cluster::{NodeRow, NodeState, NodeWants};
use dc_model::job::JobRecord;
use dc_model::{Bind, Subtask, SubtaskId, Topology, size};
use std::path::Path;

/// Cores that a cluster is assumed to have before any node has registered.
const CORES_UNKNOWN: u32 = 1 << 16;

/// The resources that a cluster can offer a job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    /// The eligible nodes, by descending cores; empty if no node has ever registered.
    nodes: Vec<NodeRow>,
    /// The cores of each node.
    cores: Vec<u32>,
    /// The most memory of one node, in bytes.
    memory_bytes_max: u64,
}

impl Offer {
    /// Selects the nodes that match this request.
    ///
    /// # Errors
    /// If no node, or too few, can ever run the job.
    pub fn of(nodes: &[NodeRow], wants: &NodeWants) -> Result<Self, SetupError> {
        if nodes.is_empty() {
            // The scheduler lets the job wait until nodes come that can run it.
            return Ok(Self { nodes: Vec::new(), cores: vec![CORES_UNKNOWN], memory_bytes_max: u64::MAX });
        }
        let names = |list: &[String]| nodes.iter().filter(|node| list.contains(&node.name)).count();
        if let Some(name) = wants.only.iter().find(|name| nodes.iter().all(|node| node.name != **name)) {
            return Err(SetupError::NoSuchNode { option: "-w", name: name.clone() });
        }
        if names(&wants.except) < wants.except.len()
            && let Some(name) = wants.except.iter().find(|name| nodes.iter().all(|node| node.name != **name))
        {
            return Err(SetupError::NoSuchNode { option: "-x", name: name.clone() });
        }
        let allowed: Vec<&NodeRow> = nodes.iter().filter(|node| wants.allows(&node.name)).collect();
        if allowed.is_empty() {
            return Err(SetupError::NoNodes);
        }
        if wants.nodes_min as usize > allowed.len() {
            return Err(SetupError::TooFewNodes { min: wants.nodes_min, nodes: allowed.len() });
        }
        // Present nodes tell more about what the job will get than those that may come back.
        let is_there = |node: &&&NodeRow| {
            matches!(node.state, NodeState::Up | NodeState::Suspect) || node.state.is_future()
        };
        let there: Vec<&NodeRow> = allowed.iter().filter(is_there).copied().collect();
        let of = if there.is_empty() { &allowed } else { &there };
        let memory_bytes_max = of.iter().map(|node| node.memory_bytes).max().unwrap_or(0);
        let mut nodes: Vec<NodeRow> = of.iter().copied().cloned().collect();
        nodes.sort_by(|a, b| b.cores.cmp(&a.cores).then_with(|| a.name.cmp(&b.name)));
        if wants.nodes_max > 0 {
            nodes.truncate(wants.nodes_max as usize);
        }
        Ok(Self { cores: nodes.iter().map(|node| node.cores.max(1)).collect(), nodes, memory_bytes_max })
    }

    /// Builds the subtasks, and sets the number of ranks if the user left it open.
    pub(super) fn make(&self, job: &mut NewJob, cwd: &Path) -> Result<Made, SetupError> {
        if self.nodes.is_empty() && job.ranks.is_none() && matches!(job.work, Work::Domain { .. }) {
            return Err(SetupError::CoresUnknown);
        }
        if self.nodes.is_empty() && auto_cores::is_asked_for(job) {
            return Err(SetupError::AutoCoresUnknown);
        }
        let is_on_one = job.options.mpi.is_some_and(|family| !family.is_native());
        set_ranks(job, self, is_on_one);
        job.options.ranks_min = job.options.ranks_min.filter(|_| !is_on_one);
        check_cores(job, job.options.cores, self, || "a subtask".to_owned())?;
        let usable = if is_on_one { &self.cores[..1] } else { &self.cores };
        let machine = &mut || Ok(self.machine(job.nodes.wants.ranks_per_node, job.options.cores));
        let made = make(job, cwd, usable, machine)?;
        check_fit(job, made.subtasks.iter(), self)?;
        Ok(made)
    }

    /// The idle nodes on which this job's plan is simulated.
    pub(super) fn cores_for(&self, record: &JobRecord, wants: &NodeWants) -> Cores<'static> {
        Cores::of_cluster(record, &self.nodes, wants)
    }

    /// Cores of the largest node.
    fn most_cores(&self) -> u32 {
        self.cores.first().copied().unwrap_or(1)
    }

    /// The offered cores as one machine, with at most `per_node` ranks of `cores` each on a node.
    pub fn machine(&self, per_node: u32, cores: u32) -> Topology {
        let most = if per_node == 0 { u32::MAX } else { per_node.saturating_mul(cores.max(1)) };
        let total = self.cores.iter().fold(0u32, |sum, cores| sum.saturating_add((*cores).min(most))).max(1);
        Topology::uniform(total, total, total)
    }
}

/// Sets the number of ranks, if it was not given.
fn set_ranks(job: &mut NewJob, offer: &Offer, is_on_one: bool) {
    let wants = &mut job.nodes.wants;
    match (&job.work, job.ranks) {
        // Workers take all cores of their nodes.
        _ if job.options.items.is_some() => {}
        // As in srun: one rank per node, or `--ntasks-per-node` of them.
        (Work::Plain, None) if wants.nodes_min > 0 || wants.ranks_per_node > 0 => {
            wants.ranks_per_node = wants.ranks_per_node.max(1);
            job.ranks = Some(wants.nodes_min.max(1).saturating_mul(wants.ranks_per_node));
        }
        // An MPI's own launcher starts ranks on one node.
        (Work::Domain { .. }, None) if is_on_one => {
            job.ranks = Some((offer.most_cores() / job.options.cores.max(1)).max(1));
        }
        _ => {}
    }
}

/// Checks that some node has enough cores.
fn check_cores(
    job: &NewJob,
    cores: u32,
    offer: &Offer,
    what: impl FnOnce() -> String,
) -> Result<(), SetupError> {
    // Hardware threads and CPUs by number are the nodes' own; the scheduler knows them.
    let counts_cores = !matches!(job.options.bind, Some(Bind::Thread | Bind::Fixed(_)));
    if counts_cores && cores > offer.most_cores() {
        return Err(SetupError::NodeCores { what: what(), cores, most: offer.most_cores() });
    }
    Ok(())
}

/// Checks that each subtask fits on some node.
fn check_fit<'a>(
    job: &NewJob,
    subtasks: impl Iterator<Item = &'a Subtask>,
    offer: &Offer,
) -> Result<(), SetupError> {
    for (id, subtask) in (0..).map(SubtaskId).zip(subtasks) {
        check_cores(job, subtask.cores, offer, || format!("subtask {}", subtask.shown(id)))?;
        if subtask.mem_bytes > offer.memory_bytes_max {
            return Err(SetupError::NodeMemory {
                what: format!("subtask {}", subtask.shown(id)),
                wanted: size::shown(subtask.mem_bytes),
                most: size::shown(offer.memory_bytes_max >> 20 << 20),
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

    fn offer(wants: &NodeWants) -> Result<Vec<u32>, String> {
        let nodes = [
            node("a", 4, NodeState::Up),
            node("b", 8, NodeState::Up),
            node("c", 64, NodeState::Lost),
            node("d", 2, NodeState::Up),
        ];
        Offer::of(&nodes, wants).map(|offer| offer.cores).map_err(|error| error.to_string())
    }

    #[test]
    fn what_a_job_may_get() {
        let wants = NodeWants::default();
        assert_eq!(offer(&wants), Ok(vec![8, 4, 2]));
        assert_eq!(offer(&NodeWants { nodes_max: 1, ..wants.clone() }), Ok(vec![8]));
        assert_eq!(
            offer(&NodeWants { only: vec!["c".into()], ..wants.clone() }),
            Ok(vec![64]),
            "it may come back"
        );
        assert_eq!(offer(&NodeWants { except: vec!["b".into()], ..wants.clone() }), Ok(vec![4, 2]));
        let few = offer(&NodeWants { nodes_min: 5, ..wants.clone() }).unwrap_err();
        assert!(few.contains("--ntasks-per-node"), "{few}");
        let none = offer(&NodeWants { only: vec!["x".into()], ..wants }).unwrap_err();
        assert!(none.contains('x') && none.contains("dcinfo"), "{none}");
    }

    #[test]
    fn ranks_a_node_bound_what_is_cut_for() {
        let offer = Offer { nodes: Vec::new(), cores: vec![8, 2], memory_bytes_max: 0 };
        assert_eq!(offer.machine(0, 1).cores.len(), 10);
        assert_eq!(offer.machine(1, 2).cores.len(), 4);
        assert_eq!(offer.machine(4, 1).cores.len(), 6);
    }
}
