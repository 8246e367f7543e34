//! Lets another user's job open only the GPUs of its running attempts. Its starter has no right to restrict devices,
//! so dcd follows launches and ends on the control connection, and asks dc-exec whenever the set changes.

use super::dc_exec_client::{DcExecClient, UserJob};
use dc_exec::DeviceAccess;
use dc_model::node::gres::gpu_indices;
use dc_model::wire::{FromStarter, StarterAttemptPhase, StarterHost, StarterState, ToStarter};
use dc_model::{Attempt, SubtaskId};
use std::collections::BTreeMap;

#[derive(Debug)]
pub struct GpuAccessController {
    exec: DcExecClient,
    job: UserJob,
    /// The major and minor number of each GPU's device file.
    device_numbers: Vec<(u32, u32)>,
    /// Whether a job that has no GPU assigned is denied access to all GPUs.
    denies_all_by_default: bool,
    gpus_by_attempt: BTreeMap<(SubtaskId, Attempt), Vec<u32>>,
    /// The access list last sent to dc-exec.
    applied_access: Vec<DeviceAccess>,
}

impl GpuAccessController {
    /// Creates the controller; `None` where nothing is enforced, or the host has no GPUs whose device files can be
    /// denied.
    pub(super) fn new(exec: &DcExecClient, job: UserJob, host: &StarterHost) -> Option<Self> {
        let device_numbers: Vec<_> = host.gpus.iter().map(|gpu| gpu.device_number).collect::<Option<_>>()?;
        (!device_numbers.is_empty() && host.enforced != Default::default()).then(|| Self {
            exec: exec.clone(),
            job,
            device_numbers,
            denies_all_by_default: host.hides_gpus,
            gpus_by_attempt: BTreeMap::new(),
            applied_access: Vec::new(),
        })
    }

    /// Updates the job's GPU access for the attempts that a command launches. To be called before the starter gets the
    /// command.
    pub(super) fn on_command(&mut self, command: &ToStarter) {
        let launches = match command {
            ToStarter::Launch(launch) => vec![&**launch],
            ToStarter::Gang(gang) => gang.ranks.iter().flatten().collect(),
            _ => return,
        };
        for launch in launches {
            self.gpus_by_attempt
                .insert((launch.subtask, launch.attempt), gpu_indices(&launch.resources.devices));
        }
        self.apply_gpu_access();
    }

    pub(super) fn on_state(&mut self, state: &StarterState) {
        let running = state.attempts.iter().filter(|known| known.phase != StarterAttemptPhase::Ended);
        self.gpus_by_attempt =
            running.map(|known| ((known.subtask, known.attempt), gpu_indices(&known.devices))).collect();
        // A new starter's first launch follows at once.
        if state.job.is_some() {
            self.apply_gpu_access();
        }
    }

    pub(super) fn on_report(&mut self, report: &FromStarter) {
        if let FromStarter::Ended { subtask, attempt, .. } = report
            && self.gpus_by_attempt.remove(&(*subtask, *attempt)).is_some_and(|gpus| !gpus.is_empty())
        {
            self.apply_gpu_access();
        }
    }

    fn apply_gpu_access(&mut self) {
        let own: Vec<u32> = self.gpus_by_attempt.values().flatten().copied().collect();
        let access = |(index, &(major, minor))| DeviceAccess {
            is_allowed: own.contains(&index) || own.is_empty() && !self.denies_all_by_default,
            major,
            minor,
        };
        let requested: Vec<DeviceAccess> = (0..).zip(&self.device_numbers).map(access).collect();
        if requested == self.applied_access {
            return;
        }
        if let Err(error) = self.exec.restrict_devices(self.job, &requested) {
            tracing::warn!(job = %self.job.job, "the job's access to GPUs is not set: {error}");
        }
        self.applied_access = requested;
    }
}
