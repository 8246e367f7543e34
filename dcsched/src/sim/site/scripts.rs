//! Simulated scripts with real job records, whose subtasks each have a run time of their own.

use super::{SimSite, sim_cluster_config};
use dc_model::{JobUuid, SubtaskId, Tick};
use dcsched_core::cluster::{Cluster, ClusterConfig, JobId, JobSubmission};
use std::collections::BTreeMap;
use std::ops::Range;

/// What a script or task does once it is launched. The core does not see it.
#[derive(Clone, Copy, Debug)]
pub struct ScriptRun {
    pub time_ns: u64,
    pub fails: bool,
}

#[derive(Default, Debug)]
pub struct SimScripts {
    /// By subtask, for each job that has not ended.
    runs: BTreeMap<JobUuid, Vec<ScriptRun>>,
    ended_runs: Vec<(JobUuid, SubtaskId, Range<Tick>)>,
    ended_run_count: u64,
}

impl SimScripts {
    pub(super) fn run_of(&self, job: JobUuid, subtask: SubtaskId) -> Option<ScriptRun> {
        self.runs.get(&job)?.get(subtask.index()).copied()
    }

    pub(super) fn on_run_ended(&mut self, job: JobUuid, subtask: SubtaskId, during: Range<Tick>) {
        if self.runs.contains_key(&job) {
            self.ended_runs.push((job, subtask, during));
            self.ended_run_count += 1;
        }
    }

    pub(super) fn forget(&mut self, job: JobUuid) {
        self.runs.remove(&job);
    }

    /// The runs that have ended since the last call, in order.
    pub fn take_ended_runs(&mut self) -> Vec<(JobUuid, SubtaskId, Range<Tick>)> {
        std::mem::take(&mut self.ended_runs)
    }

    #[must_use]
    pub fn ended_run_count(&self) -> u64 {
        self.ended_run_count
    }
}

impl SimSite {
    /// A site for [`SimSite::submit_script`], with room for this many unfinished jobs.
    #[must_use]
    pub fn for_job_records(jobs_max: usize) -> Self {
        let config = ClusterConfig { jobs_max, ..sim_cluster_config() };
        Self::with_core(Cluster::new(config).with_spec_decoder(crate::daemon::spec_from_bytes))
    }

    /// Submits a script or an array. Returns its number, or the reason for refusal.
    pub fn submit_script(&mut self, job: JobSubmission, runs: Vec<ScriptRun>) -> Result<JobId, String> {
        let uuid = job.uuid;
        self.scripts.runs.insert(uuid, runs);
        self.submit_to_core(job).inspect_err(|_| self.scripts.forget(uuid))
    }
}
