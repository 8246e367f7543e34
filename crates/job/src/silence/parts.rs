//! What lives or hangs as a whole, and the parts of it that starters report on.

use crate::job::Job;
use dc_model::SubtaskId;
use dc_model::wire::WatchedRanks;
use std::collections::BTreeSet;

/// The ranks of a job that one starter watches together. On one machine the numbers of job and node are 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct JobPart {
    pub job: u64,
    pub ranks: WatchedRanks,
    pub node: u32,
}

impl JobPart {
    /// The parts of a job that run, in the order of their subtasks. A gang's part comes once for each of its subtasks.
    pub fn all(id: u64, job: &Job) -> impl Iterator<Item = Self> {
        job.all_running().into_iter().filter_map(move |running| Self::of_subtask(id, job, running.subtask))
    }

    fn of_subtask(id: u64, job: &Job, subtask: SubtaskId) -> Option<Self> {
        let running = job.running(subtask)?;
        if job.end_in_gang(subtask).is_some() {
            return None;
        }
        let own = if job.spec().is_gang() { None } else { Some(subtask) };
        let ranks = WatchedRanks { subtask: own, attempt: running.attempt };
        Some(Self { job: id, ranks, node: job.durable().subtasks.get(subtask.index())?.node })
    }

    /// The part whose reports drive the judgement of the gang or subtask that this part belongs to.
    fn lead(self, job: &Job) -> Option<Self> {
        if let Some(subtask) = self.ranks.subtask {
            return Self::of_subtask(self.job, job, subtask);
        }
        let mut subtasks = (0..job.spec().needs.len() as u32).map(SubtaskId);
        subtasks.find_map(|subtask| Self::of_subtask(self.job, job, subtask))
    }

    /// Whether the attempt of this part still runs somewhere.
    #[must_use]
    pub fn is_current(self, job: &Job) -> bool {
        self.lead(job).is_some_and(|lead| lead.ranks == self.ranks)
    }
}

/// A gang, a script with its steps, or an independent subtask. It is silent only if all its parts are.
#[derive(Clone, Debug)]
pub struct WatchedUnit {
    /// The lead comes first.
    pub(super) parts: Vec<JobPart>,
    /// The subject of messages, such as `the job` or `task 7`.
    pub(super) name: String,
    pub(super) stall_s: Option<u32>,
    /// Whether it is a script or an array task, which has a standard error of its own.
    pub is_script: bool,
    /// Whether a stall requeues it. Other jobs restart by their failure policy.
    pub may_requeue: bool,
    pub is_detached: bool,
}

impl WatchedUnit {
    /// The unit that this part leads, if it leads one.
    #[must_use]
    pub fn led_by(part: JobPart, job: &Job) -> Option<Self> {
        if part.lead(job) != Some(part) {
            return None;
        }
        let options = &job.spec().options;
        let name = match (part.ranks.subtask, &options.array) {
            (Some(subtask), Some(array)) => format!("task {}", array.index(subtask)?),
            (Some(subtask), None) if job.spec().needs.len() > 1 => format!("subtask {subtask}"),
            _ if options.is_step => "the step".to_owned(),
            _ => super::WHOLE_JOB.to_owned(),
        };
        let mut unit = Self {
            parts: vec![part],
            name,
            stall_s: options.failure.stall_s,
            is_script: false,
            may_requeue: false,
            is_detached: false,
        };
        if part.ranks.subtask.is_none() {
            unit.add_parts(JobPart::all(part.job, job));
        }
        Some(unit)
    }

    /// Adds the parts of a step.
    pub fn add_parts(&mut self, parts: impl Iterator<Item = JobPart>) {
        let mut others: BTreeSet<JobPart> = parts.collect();
        others.remove(&self.parts[0]);
        self.parts.extend(others);
    }
}
