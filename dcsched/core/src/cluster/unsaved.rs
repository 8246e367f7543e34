//! The work that a stop would lose: core time since the last checkpoints. Nodes report counts of checkpoints with their
//! heartbeats, and the scheduler records when a count rises. The data is only a hint, and is tracked only if a queue
//! preempts.

use super::preempt::Key;
use super::{Cluster, JobId};
use dc_model::cluster::RankProgress;
use dc_model::job::RunInputs;
use dc_model::{Record, SubtaskId, Tick};
use std::collections::BTreeMap;

/// The checkpoint progress of each running attempt.
#[derive(Default, Debug)]
pub(super) struct Marks(BTreeMap<(JobId, SubtaskId), Mark>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    pub launched: Tick,
    /// Time of the attempt's newest checkpoint, or of its launch.
    pub saved: Tick,
    pub checkpoints: u32,
    /// The kernel asks whether checkpoints are due, so it would write one on request.
    pub is_asking: bool,
}

impl Mark {
    fn new(launched: Tick) -> Self {
        Self { launched, saved: launched, checkpoints: 0, is_asking: false }
    }
}

impl Marks {
    pub fn on_checkpoint(&mut self, of: (JobId, SubtaskId), now: Tick) {
        self.0.entry(of).or_insert(Mark::new(now)).saved = now;
    }

    pub fn on_record(&mut self, now: Tick, id: JobId, record: &Record) {
        match *record {
            Record::Launched { subtask, .. } => drop(self.0.insert((id, subtask), Mark::new(now))),
            Record::Done { subtask, .. }
            | Record::AttemptFailed { subtask, .. }
            | Record::GivenUp { subtask, .. } => {
                self.0.remove(&(id, subtask));
            }
            _ => {}
        }
    }
}

impl Cluster {
    pub(super) fn on_checkpoints(&mut self, now: Tick, id: JobId, said: &[RankProgress], is_asking: bool) {
        let Some(job) = self.jobs.get(&id).and_then(|live| live.job.as_ref()).filter(|_| self.preempts())
        else {
            return;
        };
        let unseen = Mark::new(self.began(id));
        for &RankProgress { subtask, checkpoints, .. } in
            said.iter().filter(|it| job.is_heard(it.subtask, it.attempt))
        {
            // After a restart the age of the checkpoints so far is unknown.
            let mark = self.preemption.marks.0.entry((id, subtask)).or_insert(Mark { checkpoints, ..unseen });
            let saved = if checkpoints > mark.checkpoints { now } else { mark.saved };
            *mark = Mark { saved, checkpoints, is_asking, ..*mark };
        }
    }

    /// The checkpoint progress of a victim. For a whole job that is its newest checkpoint, since MPI ranks checkpoint
    /// together.
    pub(super) fn mark(&self, (id, subtask): Key) -> Mark {
        let range = (id, subtask.unwrap_or(SubtaskId(0)))..=(id, subtask.unwrap_or(SubtaskId(u32::MAX)));
        let marks = self.preemption.marks.0.range(range).map(|(_, mark)| *mark);
        marks.max_by_key(|it| (it.saved, it.is_asking)).unwrap_or_else(|| Mark::new(self.began(id)))
    }

    /// Whether a step continues from its checkpoints when its script runs again (`dcrun --continue`).
    pub(super) fn is_continued(&self, id: JobId) -> bool {
        let inputs = self.durable.jobs.get(&id).and_then(|kept| RunInputs::decode(&kept.wants.inputs).ok());
        inputs.is_some_and(|inputs| !inputs.directory.is_empty())
    }

    /// The steps of a script that have cores.
    pub(super) fn running_steps(&self, id: JobId) -> Vec<JobId> {
        let has_cores =
            |step: &JobId| *step != id && self.jobs.get(step).is_some_and(|it| !it.parts.is_empty());
        self.allocations.get(&id).into_iter().flat_map(|held| &held.jobs).copied().filter(has_cores).collect()
    }

    /// Core time of a job or a subtask since its last checkpoint. A kernel that checkpoints on request counts
    /// `grace_ns` at most.
    pub(super) fn unsaved_ms(&self, key @ (id, subtask): Key, grace_ns: u64) -> u64 {
        let Some(live) = self.jobs.get(&id) else { return 0 };
        let steps = self.running_steps(id);
        if !steps.is_empty() && steps.iter().all(|step| self.is_continued(*step)) {
            return steps
                .into_iter()
                .map(|step| self.unsaved_ms((step, None), grace_ns))
                .fold(0, u64::saturating_add);
        }
        let cores = match (live.job.as_deref(), subtask) {
            (Some(job), Some(subtask)) => {
                job.spec().needs.get(subtask.index()).map_or(1, |need| need.cores.max(1))
            }
            (Some(job), None) if !job.spec().is_gang() && !self.allocations.contains_key(&id) => {
                let each =
                    job.all_running().into_iter().map(|it| self.unsaved_ms((id, Some(it.subtask)), grace_ns));
                return each.fold(0, u64::saturating_add);
            }
            _ => live.parts.cores().max(self.held(id).map(|(_, cores)| cores).sum()),
        };
        let mark = self.mark(key);
        let age_ns = self.order.now.saturating_sub(mark.saved);
        (if mark.is_asking { age_ns.min(grace_ns) } else { age_ns } / 1_000_000).saturating_mul(cores.into())
    }
}
