//! Hooks under a scheduler of protocol 6, which orders no occupancies: dcd makes one without CPUs for each starter.

use super::table::NodeOccupancies;
use crate::daemon::{NodeDaemon, NodeSystem, WorkerMessage};
use dc_model::cluster::FromNode;
use dc_model::cluster::occupancy::{JobWaitStatus, Occupancy, OccupancyRecord};
use dc_model::{CpuSet, JobUuid};
use std::fs;
use std::path::Path;

/// Where a dcd of protocol 6 keeps a file for each job whose epilog is still to run, with the job's variables.
const EPILOGS_DIR: &str = "epilogs";

/// Opens a job once its prolog has succeeded.
pub(super) struct DeferredOpen(Box<dyn FnOnce() -> WorkerMessage + Send>);

impl std::fmt::Debug for DeferredOpen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DeferredOpen")
    }
}

impl NodeOccupancies {
    /// Returns the occupancy's number, which is below those that a scheduler gives.
    fn begin_for_starter(&mut self, uuid: JobUuid, job: u64, uid: u32, needs_prolog: bool) -> u64 {
        let number = (1..).find(|number| self.get(*number).is_none()).unwrap_or_default();
        let (cpus, devices) = (CpuSet::new(), Vec::new());
        let occupancy = Occupancy { number, job, uuid, task: None, uid, cpus, devices, mem_bytes: 0 };
        let variables = ["SLURM_JOB_ID", "SLURM_JOBID"].map(|name| format!("{name}={job}")).to_vec();
        self.begin(OccupancyRecord { occupancy, needs_prolog, variables, end: None }, false);
        number
    }

    pub(super) fn take_over_epilog_files(&mut self, state_dir: &Path) {
        let dir = state_dir.join(EPILOGS_DIR);
        for file in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let text = fs::read_to_string(file.path()).unwrap_or_default();
            let value = |name| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
            let job = value("DC_JOB_ID").and_then(|it| it.parse().ok());
            let uid = value(dc_exec::JOB_UID_VARIABLE).and_then(|it| it.parse().ok());
            if let (Some(uuid), Some(job), Some(uid)) =
                (file.file_name().to_str().and_then(JobUuid::parse), job, uid)
            {
                self.begin_for_starter(uuid, job, uid, false);
            }
        }
        let _ = fs::remove_dir_all(dir);
    }

    /// Ends the occupancy that dcd has made for a starter that is gone.
    pub fn on_starter_gone(&mut self, uuid: JobUuid, now: u64) {
        let own = self.all().filter(|it| it.is_of_protocol_6 && it.record.occupancy.uuid == uuid);
        for number in own.map(|it| it.record.occupancy.number).collect::<Vec<_>>() {
            self.end(number, JobWaitStatus::default(), now);
        }
    }
}

impl NodeSystem {
    /// Runs `open` on a worker thread, after the prolog if the scheduler has not waited for that.
    pub(in crate::daemon) fn open_job(
        &mut self,
        (uuid, id, uid): (JobUuid, u64, u32),
        open: impl FnOnce() -> WorkerMessage + Send + 'static,
    ) {
        if self.occupancies.is_listed || !self.settings.needs_occupancies() {
            return self.workers.start(open);
        }
        let number = self.occupancies.begin_for_starter(uuid, id, uid, true);
        if let Some(entry) = self.occupancies.get_mut(number) {
            entry.deferred_open = Some(DeferredOpen(Box::new(open)));
        }
    }
}

impl NodeDaemon {
    pub(super) fn open_after_prolog(&mut self, number: u64, now: u64) {
        let Some(entry) = self.system.occupancies.get_mut(number) else { return };
        let Some(open) = entry.deferred_open.take() else { return };
        if entry.failure.is_empty() {
            return self.system.workers.start(open.0);
        }
        let (uuid, reason) = (entry.record.occupancy.uuid, entry.failure.clone());
        self.agent.send_if_accepted(&mut self.system, &FromNode::Unhealthy { reason: reason.clone() }, now);
        self.agent.on_opened(&mut self.system, uuid, Err(reason.into()), now);
    }

    /// Covers the jobs that ended while no dcd ran.
    pub(super) fn end_if_job_is_gone(&mut self, number: u64, now: u64) {
        let uuid = self.system.occupancies.get(number).map(|it| it.record.occupancy.uuid);
        if let Some(uuid) = uuid.filter(|uuid| !self.agent.jobs.contains_key(uuid)) {
            self.system.occupancies.on_starter_gone(uuid, now);
        }
    }

    /// Forgets an occupancy that is done, once its failure is reported to a scheduler.
    pub(super) fn forget_unlisted(&mut self, number: u64, now: u64) {
        let reason = self.system.occupancies.get(number).map(|it| it.failure.clone()).unwrap_or_default();
        if reason.is_empty()
            || self.agent.send_if_accepted(&mut self.system, &FromNode::Unhealthy { reason }, now)
        {
            self.system.occupancies.forget(number);
        }
    }
}
