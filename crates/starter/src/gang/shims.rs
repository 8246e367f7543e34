//! Ranks under an MPI's own launcher. The launcher starts a shim for each rank, which connects to the starter; the
//! kernels start when all shims are connected.

use super::ranks::GangStage;
use super::{GangAction, GangEffects, LocalGang, launcher_error, launcher_failure, memfd_with_content};
use crate::shim::protocol::{FromShim, LAUNCH_MESSAGE, REAP_MESSAGE, ShimLaunchSpec};
use crate::table::state_machine::AttemptEvent;
use crate::table::{AttemptTable, launch_failure};
use dc_host::launch::{ProcessLaunchError, ProcessLaunchPlan};
use nix::errno::Errno;
use std::ffi::CString;
use std::os::fd::{AsFd, OwnedFd};

/// What a shim is sent to start its kernel.
#[derive(Debug)]
pub struct ShimLaunch {
    spec: ShimLaunchSpec,
    /// The kernel's standard output and error, and its standard input if it has one.
    streams: Vec<OwnedFd>,
}

impl ShimLaunch {
    /// `list_variable` is an additional variable, or empty.
    pub fn from_plan(
        plan: &ProcessLaunchPlan<'_>,
        list_variable: Vec<u8>,
    ) -> Result<Self, ProcessLaunchError> {
        let mut env = to_bytes(plan.env[1]);
        if !list_variable.is_empty() {
            env.push(list_variable);
        }
        let mut argv = to_bytes(plan.argv[0]);
        argv.extend(to_bytes(plan.argv[1]));
        let spec = ShimLaunchSpec {
            program: plan.program.to_bytes().to_vec(),
            argv,
            env,
            cwd: plan.cwd.map(|cwd| cwd.to_bytes().to_vec()),
            cpus: plan.cpus.clone(),
            numa: match plan.numa {
                Some(dc_host::launch::MemoryPolicy::Prefer(node)) => Some(node),
                // Only steps bind memory, and they have no shims.
                _ => None,
            },
            groups: to_bytes(plan.cgroup_join_files),
            files_max: plan.files_max,
        };
        let mut streams = Vec::new();
        for stream in [Some(plan.stdout), Some(plan.stderr), plan.stdin].into_iter().flatten() {
            match stream.try_clone_to_owned() {
                Ok(copy) => streams.push(copy),
                Err(error) => {
                    let errno = error.raw_os_error().unwrap_or(nix::libc::EMFILE);
                    return Err(launcher_error(Errno::from_raw(errno)));
                }
            }
        }
        Ok(Self { spec, streams })
    }
}

fn to_bytes(strings: &[CString]) -> Vec<Vec<u8>> {
    strings.iter().map(|string| string.to_bytes().to_vec()).collect()
}

impl LocalGang {
    pub(super) fn on_shim_message(
        &mut self,
        connection: usize,
        message: FromShim,
        effects: &mut GangEffects<'_>,
    ) {
        let ranks = &mut self.ranks;
        match (message, ranks.slot_of_connection(connection)) {
            (FromShim::Hello { token, rank, size }, None) => {
                let count = ranks.slots.len();
                let is_ours = token == ranks.listener.token && ranks.stage == GangStage::Assembling;
                let is_size_right = size == 0 || size as usize == count;
                match ranks.slots.get_mut(rank as usize) {
                    Some(slot) if slot.shim.is_none() && is_ours && is_size_right => {
                        slot.shim = Some(connection)
                    }
                    _ => return ranks.listener.close(connection),
                }
                if ranks.slots.iter().all(|slot| slot.shim.is_some()) {
                    ranks.on_assembled(effects);
                }
            }
            (FromShim::Started(launched), Some(slot)) => {
                effects.actions.push(GangAction::KernelStarted { slot, launched })
            }
            (FromShim::Refused(error), Some(slot)) => {
                self.end_unstarted_rank(slot, launch_failure(error), false, effects);
                self.ranks.listener.close(connection);
            }
            (FromShim::Ended(end, usage), Some(slot)) => {
                if let Some(key) = ranks.slots[slot].lead_key()
                    && let Some(entry) = effects.table.get(key)
                    && entry.running_process().is_some()
                {
                    effects.actions.push(GangAction::KernelEnded { key, end, usage });
                }
                effects.actions.push(GangAction::ReleaseShim { slot });
            }
            _ => self.on_shim_gone(connection, effects),
        }
    }

    /// Tells a shim to start its kernel.
    pub fn send_to_shim(&self, connection: usize, launch: &ShimLaunch) -> nix::Result<()> {
        let file = memfd_with_content(&launch.spec.encode())?;
        let mut fds = vec![file.as_fd()];
        fds.extend(launch.streams.iter().map(AsFd::as_fd));
        self.ranks.listener.send(connection, LAUNCH_MESSAGE, &fds)
    }

    /// Lets a rank's shim reap its kernel, kill what is left of that, and exit.
    pub fn release_shim(&self, slot: usize) {
        if let Some(connection) = self.ranks.slots[slot].shim {
            let _ = self.ranks.listener.send(connection, REAP_MESSAGE, &[]);
        }
    }

    pub fn release_shim_unless_kept(&self, slot: usize, table: &AttemptTable) {
        match self.ranks.slots[slot].lead_key() {
            Some(key) if self.is_kept_by_leftovers(key, table) => {}
            _ => self.release_shim(slot),
        }
    }

    /// Handles a shim that disconnected without reporting an end: it was killed, and its kernel with it.
    pub(super) fn on_shim_gone(&mut self, connection: usize, effects: &mut GangEffects<'_>) {
        self.ranks.listener.close(connection);
        let Some(slot) = self.ranks.slot_of_connection(connection) else { return };
        let rank = &self.ranks.slots[slot];
        if rank.is_over {
            return;
        }
        let process = rank.lead(effects.table).and_then(|entry| entry.process);
        let failure = launcher_failure(Errno::ECONNRESET);
        match self.ranks.stage {
            GangStage::Assembling => self.fail(failure, false, effects),
            GangStage::Running if process.is_some() => {
                // The attempts count as stopped. The kernel's end is noticed as that of a child.
                for key in rank.keys.iter().rev() {
                    effects.actions.push(GangAction::Attempt(*key, AttemptEvent::Kill));
                }
                effects.actions.push(GangAction::ReapChildren);
            }
            GangStage::Running => self.end_unstarted_rank(slot, failure, false, effects),
            GangStage::Picking | GangStage::Over => {}
        }
    }
}
