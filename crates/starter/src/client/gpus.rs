//! Lets another user's job open only the GPUs of its running attempts. Its starter has no right to restrict devices,
//! so dcd follows launches and ends on the control connection, and asks dc-exec whenever the set changes.

use super::dc_exec_client::{DcExecClient, UserJob};
use crate::launch::gpu_env::allowed_gpus_entry;
use dc_exec::DeviceAccess;
use dc_host::cgroup::script::ScriptCgroup;
use dc_model::job::Array;
use dc_model::node::gres::gpu_indices;
use dc_model::wire::{
    EndReport, FromStarter, HostGpu, ScriptMemory, StarterAttemptPhase, StarterHost, StarterState, ToStarter,
};
use dc_model::{Attempt, SubtaskId};
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Debug)]
pub struct GpuAccessController {
    /// `None` for a job of dcd's own user, and where nothing is enforced or no device file can be denied.
    exec: Option<(DcExecClient, UserJob)>,
    job_dir: PathBuf,
    host: StarterHost,
    /// Each task of an array is confined by itself, so that its GPUs keep their numbers while others come and go.
    is_script: bool,
    /// A step keeps all its GPUs until its last task ends, for the same reason.
    is_step: bool,
    gpus_by_attempt: BTreeMap<(SubtaskId, Attempt), Vec<u32>>,
    /// The GPUs that dc-exec was last asked to allow, and whether it did.
    applied: Option<(Vec<u32>, bool)>,
}

impl GpuAccessController {
    pub(super) fn new(exec: Option<(DcExecClient, UserJob)>, job_dir: PathBuf, host: StarterHost) -> Self {
        let exec =
            exec.filter(|_| host.enforced != Default::default() && !host.gpu_file_access(&[]).is_empty());
        Self {
            exec,
            job_dir,
            host,
            is_script: false,
            is_step: false,
            gpus_by_attempt: BTreeMap::new(),
            applied: None,
        }
    }

    /// Updates the job's GPU access for the attempts that a command launches. Returns the command to send instead, if
    /// the starter must know which GPUs they can open.
    pub(super) fn on_command(&mut self, command: &ToStarter) -> Option<ToStarter> {
        let script = self.exec.as_ref()?.1.job;
        let launches = match command {
            ToStarter::Launch(launch) => vec![&**launch],
            ToStarter::Gang(gang) => gang.ranks.iter().flatten().collect(),
            ToStarter::Hello(hello) => {
                self.is_script = hello.host.is_script;
                self.is_step = hello.options.mpi.is_step();
                return None;
            }
            _ => return None,
        };
        for launch in launches {
            self.gpus_by_attempt
                .insert((launch.subtask, launch.attempt), gpu_indices(&launch.resources.devices));
        }
        let of_job = self.confine_job().filter(|it| !it.is_empty() && (self.is_script || self.is_step))?;
        let mut command = command.clone();
        let launches = match &mut command {
            ToStarter::Launch(launch) => vec![&mut **launch],
            ToStarter::Gang(gang) => gang.ranks.iter_mut().flatten().collect(),
            _ => return None,
        };
        for launch in launches {
            let own = gpu_indices(&launch.resources.devices);
            let task =
                launch.args.last().and_then(|it| Array::index_from_entry(it)).filter(|_| self.is_script);
            let task_key = task.map(|index| ScriptMemory::task_key(index, &launch.cpus));
            let group =
                task.map(|_| ScriptCgroup::new(ScriptMemory { script, task_key, bytes: 0 }, &self.job_dir));
            let allowed = match group {
                Some(group) => {
                    if self.allow_only(&own, Some(&group)) {
                        Some(&*own)
                    } else {
                        None
                    }
                }
                None => Some(&*of_job),
            };
            launch.args.insert(0, allowed_gpus_entry(allowed));
        }
        Some(command)
    }

    /// Returns the message that brings a running starter's list of GPUs up to date.
    pub(super) fn on_state(&mut self, state: &StarterState) -> Option<ToStarter> {
        // A new starter's first launch follows at once.
        state.job?;
        let running = state.attempts.iter().filter(|known| known.phase != StarterAttemptPhase::Ended);
        self.gpus_by_attempt =
            running.map(|known| ((known.subtask, known.attempt), gpu_indices(&known.devices))).collect();
        self.is_script = state.is_script;
        self.is_step = state.is_step;
        self.deny_unused_gpus();
        Some(ToStarter::Gpus(Box::new(self.host.clone())))
    }

    pub(super) fn on_report(&mut self, report: &FromStarter) {
        if let FromStarter::Ended(EndReport { subtask, attempt, .. }) = report
            && let Some(gpus) = self.gpus_by_attempt.remove(&(*subtask, *attempt))
            && !gpus.is_empty()
        {
            self.deny_unused_gpus();
        }
    }

    fn deny_unused_gpus(&mut self) {
        if !self.is_step || self.gpus_by_attempt.values().all(Vec::is_empty) {
            self.confine_job();
        }
    }

    /// Returns the GPUs that the job is confined to.
    fn confine_job(&mut self) -> Option<Vec<u32>> {
        let mut own: Vec<u32> = self.gpus_by_attempt.values().flatten().copied().collect();
        own.sort_unstable();
        own.dedup();
        // Without UUIDs, each start and end of a rank would change the numbers by which the others select.
        let needs_uuids = !(self.is_script || self.is_step || own.is_empty());
        if needs_uuids && self.host.gpus.iter().any(HostGpu::is_known_by_number) {
            own = (0..self.host.gpus.len() as u32).collect();
        }
        if self.applied.as_ref().map(|(gpus, _)| gpus) != Some(&own) {
            self.applied = Some((own.clone(), self.allow_only(&own, None)));
        }
        if self.applied.as_ref()?.1 { Some(own) } else { None }
    }

    fn allow_only(&self, gpus: &[u32], task: Option<&ScriptCgroup>) -> bool {
        let Some((exec, job)) = &self.exec else { return false };
        let access = |((major, minor), is_allowed)| DeviceAccess { is_allowed, major, minor };
        let list: Vec<_> = self.host.gpu_file_access(gpus).into_iter().map(access).collect();
        let warn = |error| tracing::warn!(job = %job.job, "the job's access to GPUs is not set: {error}");
        exec.restrict_devices(*job, task, &list).map_err(warn).is_ok()
    }
}
