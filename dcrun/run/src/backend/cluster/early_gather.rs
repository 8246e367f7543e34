//! Starts a job's gather while its ranks compute, so that the start of an MPI job is not part of the time between the
//! last result and the merge. Nothing depends on it: a merge without a usable one starts its own.

use super::gather_job::{GatherJob, GatherNodes, GatheredJob, gather_nodes};
use super::mpi_gather::GatherChoice;
use crate::prepare::GatherProgram;
use crate::ui::reporter::Reporter;
use dc_job::job::{JobPhase, SubtaskPhase};
use std::collections::BTreeSet;
use std::thread::JoinHandle;

/// How long the job's nodes must have stayed the same before a gather is started on them.
const CHECK_INTERVAL_NS: u64 = 100_000_000;
/// Added to the interval for each subtask, since a check reads all of them.
const CHECK_INTERVAL_PER_SUBTASK_NS: u64 = 1_000;
/// How many gathers are started early. Another is needed when one has ended, or the job has spread to further nodes.
const STARTS_MAX: u32 = 3;

/// An early gather, as far as it has got.
#[derive(Default)]
pub(crate) enum SleepingGather {
    #[default]
    None,
    /// A thread submits it.
    Starting(JoinHandle<Option<GatherJob>>),
    Submitted(Box<GatherJob>),
}

impl SleepingGather {
    /// Waits for the submission, if that is under way.
    pub(crate) fn into_job(self) -> Option<GatherJob> {
        match self {
            Self::None => None,
            Self::Starting(thread) => thread.join().ok().flatten(),
            Self::Submitted(job) => Some(*job),
        }
    }
}

pub(crate) struct EarlyGather {
    pub of: GatheredJob,
    gather: SleepingGather,
    starts_left: u32,
    /// The nodes on which a gather is started if the next check finds the same.
    candidate: Option<GatherNodes>,
    next_check_ns: u64,
    /// Whether the job may have changed since the last check.
    is_check_deferred: bool,
}

impl EarlyGather {
    pub(crate) fn new(of: GatheredJob, is_possible: bool) -> Self {
        let starts_left = if is_possible { STARTS_MAX } else { 0 };
        Self {
            of,
            gather: SleepingGather::None,
            starts_left,
            candidate: None,
            next_check_ns: 0,
            is_check_deferred: false,
        }
    }

    /// When [`EarlyGather::update`] has to be called, even if nothing happens to the job.
    pub(crate) fn deadline_ns(&self) -> Option<u64> {
        let needs_check = self.candidate.is_some() || self.is_check_deferred;
        if self.starts_left > 0 && needs_check { Some(self.next_check_ns) } else { None }
    }

    /// Hands the gather over; no other is started.
    pub(crate) fn take(&mut self) -> SleepingGather {
        (self.starts_left, self.candidate) = (0, None);
        std::mem::take(&mut self.gather)
    }

    /// Follows the gather, and starts one if the job's results will need it.
    pub(crate) fn update(&mut self, reporter: &Reporter) {
        let now_ns = reporter.now_ns();
        let subtasks = reporter.job.durable().subtasks.len() as u64;
        self.is_check_deferred = now_ns < self.next_check_ns;
        if self.is_check_deferred {
            return;
        }
        self.next_check_ns = now_ns + CHECK_INTERVAL_NS + subtasks * CHECK_INTERVAL_PER_SUBTASK_NS;
        self.follow();
        let may_start = self.starts_left > 0 && !matches!(self.gather, SleepingGather::Starting(_));
        let is_served = |nodes: &GatherNodes| matches!(&self.gather, SleepingGather::Submitted(job) if job.has_nodes(nodes));
        let wanted =
            if may_start { want_gather(reporter).filter(|(nodes, _)| !is_served(nodes)) } else { None };
        match (wanted, self.candidate.take()) {
            (Some((nodes, choice)), Some(before)) if nodes == before => self.start(reporter, nodes, choice),
            (wanted, _) => self.candidate = wanted.map(|(nodes, _)| nodes),
        }
    }

    fn follow(&mut self) {
        self.gather = match std::mem::take(&mut self.gather) {
            SleepingGather::Starting(thread) if thread.is_finished() => match thread.join() {
                Ok(Some(job)) => SleepingGather::Submitted(job.into()),
                Ok(None) | Err(_) => SleepingGather::None,
            },
            SleepingGather::Submitted(mut job) => match job.poll(0) {
                Ok(None) => SleepingGather::Submitted(job),
                Ok(Some(_)) | Err(_) => SleepingGather::None,
            },
            other => other,
        };
    }

    fn start(&mut self, reporter: &Reporter, nodes: GatherNodes, choice: GatherChoice) {
        let of = self.of.clone();
        let record = reporter.record.clone();
        let before = std::mem::take(&mut self.gather);
        let submit = move || {
            before.into_job().into_iter().for_each(GatherJob::stop);
            let gatherer = GatherProgram::find(&record, choice == GatherChoice::AnyMpi).ok()?;
            // The merge tries again, and reports the failure.
            GatherJob::submit(&of, gatherer, nodes, true, &()).ok()
        };
        self.starts_left -= 1;
        self.gather = match std::thread::Builder::new().name("gather".to_owned()).spawn(submit) {
            Ok(thread) => SleepingGather::Starting(thread),
            Err(_) => SleepingGather::None,
        };
    }
}

/// The nodes and the MPI of the gather that the job will need, judging by its results so far; `None` if it needs none,
/// or none can start before the merge.
fn want_gather(reporter: &Reporter) -> Option<(GatherNodes, GatherChoice)> {
    let job = reporter.job.durable();
    if job.phase != JobPhase::Running || !reporter.job.is_any_running() {
        return None;
    }
    let mut used = BTreeSet::new();
    let mut results = 0;
    let mut bytes = 0u64;
    for subtask in &job.subtasks {
        if subtask.result.is_none() && subtask.phase != SubtaskPhase::Computing {
            continue;
        }
        used.insert(subtask.node);
        if let Some(result) = &subtask.result {
            results += 1;
            bytes = bytes.saturating_add(result.len);
        }
    }
    let expected_bytes = (bytes / results.max(1)).saturating_mul(job.subtasks.len() as u64);
    let asked = reporter.run_options.gathers_by_mpi;
    let is_mpi_job = reporter.record.options.mpi.is_some();
    let choice = GatherChoice::new(asked, is_mpi_job, used.len() as u64, expected_bytes);
    let nodes = gather_nodes(&used, reporter.job.nodes());
    // Before the merge the scheduler allows a gather only beside the job's ranks.
    if choice == GatherChoice::Direct || !nodes.keys().eq(&used) {
        return None;
    }
    Some((nodes, choice))
}
