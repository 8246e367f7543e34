//! Queued jobs are stored as their submitted bytes; a job's state machine is created when it is close to being
//! scheduled. So a hundred thousand queued jobs take little memory, no records, and no time at a scheduler restart.

use crate::cluster::Cluster;
use dc_job::job::{Job, JobEvent};
use dc_model::{JobId, Tick};
use dcsched_state::{ClusterAction, DecodeSpecFn};
use std::borrow::Cow;

/// One scheduling pass decodes pending jobs in advance until they have this many subtasks together. The others wait for
/// the next pass.
const DECODE_AHEAD_SUBTASKS_MAX: usize = 10_000;

impl Cluster {
    /// Stores queued jobs as bytes, to be decoded later by this function. Call before replay.
    #[must_use]
    pub fn with_spec_decoder(mut self, decode_spec: DecodeSpecFn) -> Self {
        self.tables.jobs.set_spec_decoder(decode_spec);
        self.tables.durable.defers_decoding = true;
        self
    }

    /// Decodes and starts jobs before there are cores for them, so that free cores do not wait for the disk.
    pub(crate) fn decode_jobs_ahead(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let mut subtasks = 0;
        while self.tables.jobs.decoded_pending_count() < self.tables.config.decode_ahead_jobs
            && subtasks < DECODE_AHEAD_SUBTASKS_MAX
            && let Some(id) = self.tables.jobs.first_undecoded()
        {
            self.ensure_job_decoded(now, id, out);
            if let Some(job) = self.tables.decoded_job(id) {
                subtasks += job.spec().needs.len();
            }
        }
    }

    /// Decodes a queued job and starts its state machine, because its turn is near or an event came for it.
    pub(crate) fn ensure_job_decoded(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let jobs = &mut self.tables.jobs;
        if !jobs.clear_undecoded(id) {
            // A held-back job is not in the queue, and may be undecoded too.
            let Some(live) = jobs.live(id) else { return };
            if !live.is_held_back || live.job.is_some() || live.ended_at.is_some() {
                return;
            }
        }
        jobs.clear_pending(id);
        let spec = self.tables.spec_of(id).map(Cow::into_owned);
        self.tables.jobs[id].live.needs_cores = false;
        let Some(spec) = spec else { return };
        self.tables.complete_kind(id, &spec);
        self.tables.jobs[id].live.set_job(Job::new(spec));
        self.step_job(now, id, JobEvent::Begin, out);
    }
}
