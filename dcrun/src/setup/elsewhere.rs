//! A new job for a scheduler: the same record as for this machine, but what depends on cores is taken from
//! the nodes that the job may get. Makes nothing on disk, and no starter.

use super::new::{
    environment, find_kernel, identify_others, merge_targets, options, rank_directory, uuid, var,
};
use super::onward::Home;
use super::place_of_files::name_of_kernel;
use super::work::make;
use super::{SetupError, Surroundings, inputs, mpi, program, stdin};
use crate::request::{NewJob, Verbosity, View, Work};
use crate::words;
use dc_model::cluster::{NodeRow, NodeState, NodeWants};
use dc_model::job::RunInputs;
use dc_model::job::Source;
use dc_model::job::{Found, JobRecord, OutputTo, StreamOptions};
use dc_model::{Bind, Limits, Subtask, SubtaskId, Topology, size};
use dc_spool::domain_file::DomainFile;
use dc_spool::spool::SpoolError;

/// Cores that a cluster is assumed to have while no node has ever come to it.
const CORES_UNKNOWN: u32 = 1 << 16;

/// The resources that a cluster can offer a job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    /// Cores of each node that it may be given, the most first.
    cores: Vec<u32>,
    /// The most memory of one node, in bytes.
    memory_bytes_max: u64,
}

/// A job to be submitted.
#[derive(Debug)]
pub struct Submission {
    pub record: JobRecord,
    /// How its ranks are treated.
    pub inputs: RunInputs,
    /// What is asked of the nodes.
    pub wants: NodeWants,
    /// The state that it goes on from; empty: it begins.
    pub state: Vec<u8>,
    /// Its own directory, if it has one.
    pub home: Option<Home>,
    /// The domain, where results are merged onto its grid.
    pub domain: Option<DomainFile>,
    /// Whether its subtasks have costs of their own.
    pub has_costs: bool,
    /// A line about its MPI.
    pub mpi_warning: Option<String>,
    /// Bytes of standard input that are kept for another attempt.
    pub stdin_kept_bytes: u64,
}

impl Offer {
    /// What these nodes offer a job with these wants.
    ///
    /// # Errors
    /// When no node, or too few, can ever run it.
    pub fn of(nodes: &[NodeRow], wants: &NodeWants) -> Result<Self, SetupError> {
        if nodes.is_empty() {
            // The scheduler lets the job wait until nodes come that can run it.
            return Ok(Self { cores: vec![CORES_UNKNOWN], memory_bytes_max: u64::MAX });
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
        let may = |node: &&NodeRow| {
            (wants.only.is_empty() || wants.only.contains(&node.name)) && !wants.except.contains(&node.name)
        };
        let allowed: Vec<&NodeRow> = nodes.iter().filter(may).collect();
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
        let mut cores: Vec<u32> = of.iter().map(|node| node.cores.max(1)).collect();
        cores.sort_unstable_by(|a, b| b.cmp(a));
        if wants.nodes_max > 0 {
            cores.truncate(wants.nodes_max as usize);
        }
        Ok(Self { cores, memory_bytes_max: of.iter().map(|node| node.memory_bytes).max().unwrap_or(0) })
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

/// Makes the job.
///
/// # Errors
/// When something is wrong with what was asked for.
pub fn elsewhere(
    job: &NewJob,
    view: &View,
    at: &Surroundings,
    nodes: &[NodeRow],
) -> Result<Submission, SetupError> {
    let mut wants = job.nodes.wants.clone();
    let offer = Offer::of(nodes, &wants)?;
    if nodes.is_empty() && job.ranks.is_none() && matches!(job.work, Work::Domain { .. }) {
        return Err(SetupError::CoresUnknown);
    }
    if nodes.is_empty() && super::auto_cores::is_asked_for(job) {
        return Err(SetupError::AutoCoresUnknown);
    }
    let program = find_kernel(job, at)?;
    let cwd = rank_directory(job, at)?;
    let merges = merge_targets(job, view, at, Some(&program), &cwd)?;
    let kernel = dc_spool::hash::identify(&program).map_err(SpoolError::File)?;
    let behind = program::find(&job.kernel, &cwd);
    let mpi = mpi::decide_job(job, &program, behind.as_deref(), at, &cwd)?;
    let programs = identify_others(job, &cwd)?;
    let is_on_one = mpi.launcher.as_ref().is_some_and(|launcher| !launcher.family.is_native());
    let mut job = ranks(job, &offer, is_on_one, &mut wants);
    job.options.mpi = mpi.launcher.as_ref().map(|launcher| launcher.family);
    check_cores(&job, job.options.cores, &offer, || "a subtask".to_owned())?;
    let usable = if is_on_one { &offer.cores[..1] } else { &offer.cores };
    let made =
        make(&job, &at.cwd, usable, &mut || Ok(offer.machine(wants.ranks_per_node, job.options.cores)))?;
    if let (Some(_), Work::Domain { file, .. }) = (&made.piped, &job.work) {
        return Err(SetupError::PipedDomain { path: file.clone() });
    }
    if view.verbosity > Verbosity::Quiet {
        made.notes.iter().for_each(|note| words::say(note));
    }
    check_fit(&job, made.subtasks.iter(), &offer)?;
    let environment = environment(&job, &cwd, at);
    let mut options = options(&job, made.ranks, merges, mpi.launcher.as_ref());
    options.streams = streams(options.streams, job.nodes.detach);
    options.ranks_min = options.ranks_min.filter(|_| !is_on_one);
    let record = JobRecord {
        uuid: uuid()?,
        name: job.name.clone().unwrap_or_else(|| name_of_kernel(&kernel.path)),
        kernel,
        programs,
        argv: made.argv(&job),
        cwd,
        env: environment.vars.iter().map(|(name, value)| var(name, value)).collect(),
        options,
        limits: Some(Limits::clone(&at.limits)),
        domain: made.domain.as_ref().map(|found| super::edited::identity(found, &made.subtasks, &job, view)),
        subtasks: made.subtasks,
    };
    let input = match stdin::source(&record, false)? {
        // The file is on this host.
        Source::At { only, .. } => Source::Relay { only },
        source => source,
    };
    Ok(Submission {
        inputs: inputs(&record, view, mpi.launcher.as_ref(), input),
        record,
        wants,
        state: Vec::new(),
        home: None,
        domain: made.domain,
        has_costs: job.work.has_costs(),
        mpi_warning: mpi.warning,
        stdin_kept_bytes: stdin::kept_bytes(at.var("DC_STDIN_KEEP"))?,
    })
}

/// Sets the number of ranks, if it was not given.
fn ranks(job: &NewJob, offer: &Offer, is_on_one: bool, wants: &mut NodeWants) -> NewJob {
    let mut job = job.clone();
    match (&job.work, job.ranks) {
        // As srun has it: one on each node, or as many as are asked for there.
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
    job
}

/// Default output file of a detached job: there may never be a dcrun to show the output.
const DETACHED_OUTPUT: &[u8] = b"dc-%j.out";

/// A detached job can neither get dcrun's standard input nor give its output to dcrun.
fn streams(mut streams: StreamOptions, detach: bool) -> StreamOptions {
    if detach {
        streams.found = Found::Nothing;
        let file = || Some(OutputTo::File(DETACHED_OUTPUT.to_vec()));
        streams.stderr = streams.stderr.or_else(file);
        if !streams.result_stdout {
            streams.stdout = streams.stdout.or_else(file);
        }
    }
    streams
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
    fn a_detached_job_writes_into_a_file() {
        let of = |streams: StreamOptions| {
            let made = super::streams(streams, true);
            (made.stdout, made.stderr)
        };
        let file = |name: &str| Some(OutputTo::File(name.into()));
        let given = StreamOptions::default;
        assert_eq!(of(given()), (file("dc-%j.out"), file("dc-%j.out")));
        assert_eq!(of(StreamOptions { stderr: file("e"), ..given() }), (file("dc-%j.out"), file("e")));
        let nowhere = Some(OutputTo::Nowhere);
        assert_eq!(
            of(StreamOptions { stdout: nowhere.clone(), stderr: nowhere.clone(), ..given() }),
            (nowhere.clone(), nowhere)
        );
        assert_eq!(of(StreamOptions { result_stdout: true, ..given() }), (None, file("dc-%j.out")));
        assert_eq!(super::streams(given(), false), given());
    }

    #[test]
    fn ranks_a_node_bound_what_is_cut_for() {
        let offer = Offer { cores: vec![8, 2], memory_bytes_max: 0 };
        assert_eq!(offer.machine(0, 1).cores.len(), 10);
        assert_eq!(offer.machine(1, 2).cores.len(), 4);
        assert_eq!(offer.machine(4, 1).cores.len(), 6);
    }
}
