//! Lets another user's job open only the GPUs of its running attempts. Its starter has no right to restrict devices,
//! so dcd follows launches and ends on the control connection, and asks dc-exec whenever the set changes.

use super::privileged::{Owned, Privileged};
use dc_exec::Access;
use dc_model::resources::GPU;
use dc_model::wire::{FromStarter, Host, KnownPhase, StarterState, ToStarter};
use dc_model::{Attempt, Device, SubtaskId};
use std::collections::BTreeMap;

#[derive(Debug)]
pub struct GpuGate {
    exec: Privileged,
    of: Owned,
    /// The major and minor number of each GPU's device file.
    files: Vec<(u32, u32)>,
    /// Whether a job without a GPU is denied all.
    hides: bool,
    held: BTreeMap<(SubtaskId, Attempt), Vec<u32>>,
    /// The access list last sent to dc-exec.
    asked: Vec<Access>,
}

impl GpuGate {
    /// `None` where nothing is enforced, or the host has no GPUs whose files can be denied.
    pub(super) fn new(exec: &Privileged, of: Owned, host: &Host) -> Option<Self> {
        let files: Vec<_> = host.gpus.iter().map(|gpu| gpu.file).collect::<Option<_>>()?;
        (!files.is_empty() && host.enforced != Default::default()).then(|| Self {
            exec: exec.clone(),
            of,
            files,
            hides: host.hides_gpus,
            held: BTreeMap::new(),
            asked: Vec::new(),
        })
    }

    /// To be called before the starter gets the message.
    pub(super) fn on_order(&mut self, order: &ToStarter) {
        let launches = match order {
            ToStarter::Launch(launch) => vec![&**launch],
            ToStarter::Gang(gang) => gang.ranks.iter().flatten().collect(),
            _ => return,
        };
        for launch in launches {
            self.held.insert((launch.subtask, launch.attempt), gpus(&launch.resources.devices));
        }
        self.apply();
    }

    pub(super) fn on_state(&mut self, state: &StarterState) {
        let running = state.attempts.iter().filter(|known| known.phase != KnownPhase::Ended);
        self.held = running.map(|known| ((known.subtask, known.attempt), gpus(&known.devices))).collect();
        // A new starter's first launch follows at once.
        if state.job.is_some() {
            self.apply();
        }
    }

    pub(super) fn on_report(&mut self, report: &FromStarter) {
        if let FromStarter::Ended { subtask, attempt, .. } = report
            && self.held.remove(&(*subtask, *attempt)).is_some_and(|gpus| !gpus.is_empty())
        {
            self.apply();
        }
    }

    fn apply(&mut self) {
        let own: Vec<u32> = self.held.values().flatten().copied().collect();
        let access = |(index, &(major, minor))| Access {
            is_allowed: own.contains(&index) || own.is_empty() && !self.hides,
            major,
            minor,
        };
        let wanted: Vec<Access> = (0..).zip(&self.files).map(access).collect();
        if wanted == self.asked {
            return;
        }
        if let Err(error) = self.exec.restrict_devices(self.of, &wanted) {
            tracing::warn!(job = %self.of.job, "the job's access to GPUs is not set: {error}");
        }
        self.asked = wanted;
    }
}

fn gpus(devices: &[Device]) -> Vec<u32> {
    devices.iter().filter(|device| device.kind == GPU).map(|device| device.index).collect()
}
