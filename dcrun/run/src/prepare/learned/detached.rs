//! Learns from the detached jobs that have ended since the last run.

use super::times::{self, SubtaskTimesFile};
use super::{KernelTimingStore, MEAN_SUBTASK_NS_MIN, now_unix_s};
use dc_domain::Domain;
use dc_model::cost::{RankTiming, TIMINGS_MAX};
use dc_model::job::JobRecord;
use dc_spool::cost::DetachedJobTimes;
use std::collections::BTreeMap;

impl KernelTimingStore {
    /// Lets the starters of a job on a grid write down its times.
    pub(crate) fn expect_detached_times(&self, record: &JobRecord) {
        let is_static = times::job_grid_identity(record).is_some() && !record.options.balances_itself();
        if let Some((dir, times)) = self.dir.as_ref().zip(self.times.as_ref()).filter(|_| is_static) {
            let _ = dir.expect_detached_job(
                record.uuid,
                times.name,
                times.arguments,
                record.options.mpi.is_some(),
            );
        }
    }
}

pub(super) fn learn_from_detached_jobs(times: &SubtaskTimesFile, domain: &Domain) {
    let is_complete = |job: &DetachedJobTimes| {
        let is_inside = job.blocks.iter().all(|it| it.block.x1 <= domain.nx() && it.block.y1 <= domain.ny());
        let cells = || job.blocks.iter().map(|it| domain.effective_cells_in(it.block)).sum::<u64>();
        is_inside && job.blocks.len() <= TIMINGS_MAX && cells() == domain.effective_cells()
    };
    let jobs = times.dir.iter().flat_map(|dir| dir.detached_jobs(times.name));
    for job in jobs.filter(|job| is_complete(job) && job.remove()) {
        let mut run: BTreeMap<usize, RankTiming> = BTreeMap::new();
        for (at, time) in job.blocks.iter().enumerate() {
            let new = || RankTiming { ns: time.ns, ..times::empty_block_timing(&time.node, time.cpu) };
            run.entry(if job.is_gang { time.rank as usize } else { at })
                .or_insert_with(new)
                .blocks
                .push(time.block);
        }
        let times = SubtaskTimesFile { arguments: job.arguments, ..times.clone() };
        let is_significant =
            run.values().map(|it| it.ns / run.len() as u64).sum::<u64>() >= MEAN_SUBTASK_NS_MIN;
        if let Some(mut measurements) = times.read().ok().filter(|_| is_significant) {
            times.add_grid_run(&mut measurements, domain, run.into_values().collect());
            measurements.last_run_end_s = now_unix_s();
            let _ = times.write(&measurements);
        }
    }
}
