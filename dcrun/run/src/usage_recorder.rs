//! Keeps the usage of a job on this machine for dcweb. Errors are ignored, as those of the job log are.

use crate::measured_run::MeasuredRun;
use crate::process_env::ProcessEnv;
use dc_client::history::state_directory;
use dc_client::local_usage::{LocalJobUsage, UsageFile};
use dc_client::report::JobEfficiency;
use dc_job::job::Job;
use dc_model::job::JobRecord;
use dc_model::node::gres::GPU_KIND;
use dc_model::usage::UsageSample;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

/// A run has a file from this age on, or if it ends with advice.
const RECORDED_MS_MIN: u64 = 1000;

#[derive(Debug)]
pub(crate) struct UsageRecorder {
    file: UsageFile,
    usage: LocalJobUsage,
    sampled_ms: u64,
}

impl UsageRecorder {
    /// `ranks` can run at once.
    #[must_use]
    pub(crate) fn new(record: &JobRecord, ranks: u32, at: &ProcessEnv) -> Option<Self> {
        let state = state_directory(|name| at.var(name).map(ToOwned::to_owned))?;
        let (cores, mem_bytes) =
            record.subtasks.iter().fold((1, 0), |most, it| (it.cores.max(most.0), it.mem_bytes.max(most.1)));
        let (ranks, gpus) = (u64::from(ranks), record.options.resources.get(GPU_KIND).unwrap_or(0));
        let mut usage = LocalJobUsage {
            ranks,
            cores: ranks * u64::from(cores),
            gpus: ranks * u64::from(gpus),
            ..LocalJobUsage::default()
        };
        usage.efficiency.requested_bytes = mem_bytes;
        Some(Self { file: UsageFile::new(&state, &record.uuid.to_string()), usage, sampled_ms: 0 })
    }

    pub(crate) fn on_sample(&mut self, sample: &UsageSample, job: &Job, silence: String) {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        self.usage.series.add(now_ms.saturating_sub(sample.interval_ms), now_ms, sample.usage.current);
        self.sampled_ms += sample.interval_ms;
        let mut efficiency = JobEfficiency::from_totals(sample.usage.totals);
        (efficiency.requested_bytes, efficiency.elapsed_ms) =
            (self.usage.efficiency.requested_bytes, self.sampled_ms);
        let (cores, gpus) = cores_and_gpus_in_use(job);
        efficiency.core_ms = self.usage.efficiency.core_ms + cores * sample.interval_ms;
        efficiency.gpu_ms = self.usage.efficiency.gpu_ms + gpus * sample.interval_ms;
        self.usage.efficiency = efficiency;
        self.usage.silence = silence;
        self.write();
    }

    pub(crate) fn on_run_ended(&mut self, run: &MeasuredRun) {
        (self.usage.efficiency, self.usage.advice) = (run.efficiency.clone(), run.advice.clone());
        self.write();
    }

    fn write(&self) {
        if self.sampled_ms >= RECORDED_MS_MIN || !self.usage.advice.is_empty() {
            let _ = self.file.write(&self.usage);
        }
    }
}

/// The subtasks of one rank share its cores.
fn cores_and_gpus_in_use(job: &Job) -> (u64, u64) {
    let mut cores_by_rank = BTreeMap::new();
    for running in job.all_running() {
        cores_by_rank.insert(running.rank, u64::from(job.spec().needs[running.subtask.index()].cores.max(1)));
    }
    let gpus_of_rank = job.spec().options.resources.get(GPU_KIND).unwrap_or(0);
    (cores_by_rank.values().sum(), cores_by_rank.len() as u64 * u64::from(gpus_of_rank))
}
