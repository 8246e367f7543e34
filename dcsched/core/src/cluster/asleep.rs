//! Queued jobs are stored as their submitted bytes; a job's state machine is created when it is close to being
//! scheduled. So a hundred thousand queued jobs take little memory, no records, and no time at a scheduler restart.

use super::job::LiveJob;
use super::{Action, Cluster, JobId};
use crate::job::{Event as JobEvent, Job, JobSpec};
use dc_model::Tick;
use dc_model::cluster::Wants;

/// Decodes a submitted job into its spec. Must be deterministic.
pub type SpecOf = fn(&Wants, &[u8]) -> Option<JobSpec>;

/// One pass decodes jobs ahead until they have this many subtasks. The others wait for the next pass.
const WOKEN_MAX: usize = 10_000;

impl Cluster {
    /// Stores queued jobs as bytes, to be decoded later by this function. Call before replay.
    #[must_use]
    pub fn with_specs(mut self, spec_of: SpecOf) -> Self {
        self.spec_of = Some(spec_of);
        self.durable.keeps_bytes = true;
        self
    }

    /// Whether a small submitted job may stay undecoded. A job with nothing to compute may not: it ends at once, unless
    /// it waits for other jobs.
    pub(super) fn may_sleep(&self, spec: &JobSpec, waits: bool) -> bool {
        self.spec_of.is_some() && (waits || spec.needs.iter().any(|need| need.cells > 0))
    }

    pub(super) fn fall_asleep(&mut self, id: JobId) {
        self.jobs.entry(id).and_modify(|live| live.is_hungry = true);
        self.asleep.insert(id);
        self.hungry.insert(id);
    }

    /// Decodes and starts jobs before there are cores for them, so that free cores do not wait for the disk.
    pub(super) fn begin_ahead(&mut self, now: Tick, out: &mut Vec<Action>) {
        let mut subtasks = 0;
        while self.hungry.len() - self.asleep.len() < self.config.begun_ahead
            && subtasks < WOKEN_MAX
            && let Some(id) = self.asleep.first().copied()
        {
            self.wake(now, id, out);
            let job = self.jobs.get(&id).and_then(|live| live.job.as_ref());
            subtasks += job.map_or(0, |job| job.spec().needs.len());
        }
    }

    /// Decodes a queued job and starts its state machine, because its turn is near or an event came for it.
    pub(super) fn wake(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        let waits = |live: &LiveJob| live.is_held_back && live.job.is_none() && live.ended.is_none();
        if !self.asleep.remove(&id) && !self.jobs.get(&id).is_some_and(|live| waits(live)) {
            return;
        }
        self.hungry.remove(&id);
        self.jobs.entry(id).and_modify(|live| live.is_hungry = false);
        let kept = self.durable.jobs.get(&id);
        let spec = kept.zip(self.spec_of).and_then(|(kept, of)| of(&kept.wants, &kept.record.bytes()));
        let (Some(spec), Some(live)) = (spec, self.jobs.get_mut(&id)) else { return };
        live.set_job(Job::new(spec));
        self.step_job(now, id, JobEvent::Begin, out);
    }
}
