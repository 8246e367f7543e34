//! Ranks under an MPI's own launcher. The launcher starts a shim for each rank, which connects to the starter; the
//! kernels start when all shims are connected.

use super::{GangStage, Starter, launch_failure, memfd_with_content};
use crate::attempt::state_machine::AttemptEvent;
use crate::attempt::table::AttemptKey;
use crate::shim::protocol::{FromShim, LAUNCH_MESSAGE, REAP_MESSAGE, ShimLaunchSpec};
use dc_host::launch::ProcessLaunchError;
use dc_host::process::syscalls::ProcessTermination;
use dc_model::wire::AttemptUsage;
use dc_model::{LaunchStage, Outcome};
use nix::errno::Errno;
use std::ffi::CString;
use std::os::fd::{AsFd, OwnedFd};

impl Starter {
    pub(super) fn on_shim_message(&mut self, connection: usize, message: FromShim) {
        let Some(gang) = &mut self.gang else { return };
        match (message, gang.slot_of_connection(connection)) {
            (FromShim::Hello { token, rank, size }, None) => {
                let count = gang.slots.len();
                let is_ours = token == gang.listener.token && gang.stage == GangStage::Assembling;
                let free = gang.slots.get_mut(rank as usize).filter(|slot| slot.shim.is_none());
                match free.filter(|_| is_ours && (size == 0 || size as usize == count)) {
                    Some(slot) => slot.shim = Some(connection),
                    None => return gang.listener.close(connection),
                }
                if gang.slots.iter().all(|slot| slot.shim.is_some()) {
                    gang.stage = GangStage::Running;
                    self.start_kernels();
                }
            }
            (FromShim::Started(launched), Some(slot)) => self.on_kernel_started(slot, &launched),
            (FromShim::Refused(ProcessLaunchError { stage, errno }), Some(slot)) => {
                self.end_unstarted_rank(slot, Outcome::NotLaunched { stage, errno }, false);
                self.close_shim(connection);
            }
            (FromShim::Ended(end, usage), Some(slot)) => {
                let lead_key = gang.slots[slot].keys.first().copied();
                self.on_kernel_ended(slot, end, usage);
                if !lead_key.is_some_and(|lead_key| self.is_kept_by_leftovers(lead_key)) {
                    self.release_shim(slot);
                }
            }
            _ => self.on_shim_gone(connection),
        }
    }

    /// Lets a rank's shim reap its kernel, kill what is left of that, and exit.
    pub(super) fn release_shim(&self, slot: usize) {
        if let Some(gang) = &self.gang
            && let Some(connection) = gang.slots[slot].shim
        {
            let _ = gang.listener.send(connection, REAP_MESSAGE, &[]);
        }
    }

    fn close_shim(&mut self, connection: usize) {
        if let Some(gang) = &mut self.gang {
            gang.listener.close(connection);
        }
    }

    /// Tells a shim to start its kernel; `extra` is an additional variable, or empty.
    pub(super) fn launch_via_shim(
        &mut self,
        connection: usize,
        slot: usize,
        lead_key: AttemptKey,
        extra: Vec<u8>,
    ) -> Result<(), ProcessLaunchError> {
        let gone = |errno: Errno| ProcessLaunchError { stage: LaunchStage::Launcher, errno: errno as i32 };
        let mut orders = None;
        let mut files: Vec<OwnedFd> = Vec::new();
        let made = self.prepare_and_launch(lead_key, |_, plan| {
            let bytes = |list: &[&[CString]; 2]| -> Vec<Vec<u8>> {
                list.iter().flat_map(|part| part.iter()).map(|item| item.to_bytes().to_vec()).collect()
            };
            let mut env = bytes(&[&[], plan.env[1]]);
            if !extra.is_empty() {
                env.push(extra);
            }
            orders = Some(ShimLaunchSpec {
                program: plan.program.to_bytes().to_vec(),
                argv: bytes(&plan.argv),
                env,
                cwd: plan.cwd.map(|cwd| cwd.to_bytes().to_vec()),
                cpus: plan.cpus.clone(),
                numa: plan.numa,
                groups: bytes(&[plan.cgroup_join_files, &[]]),
                files_max: plan.files_max,
            });
            for stream in [Some(plan.stdout), Some(plan.stderr), plan.stdin].into_iter().flatten() {
                let copy = stream.try_clone_to_owned();
                files.push(copy.map_err(|e| gone(e.raw_os_error().map_or(Errno::EMFILE, Errno::from_raw)))?);
            }
            Ok(())
        })?;
        if let Some(entry) = self.table.get_mut(lead_key) {
            entry.direct_files = made.stdio.direct_files;
        }
        let streams = made.stdio.streams;
        let sent = memfd_with_content(&orders.unwrap_or_default().encode()).and_then(|file| {
            let mut fds = vec![file.as_fd()];
            fds.extend(files.iter().map(AsFd::as_fd));
            self.gang.as_ref().ok_or(Errno::ECHILD)?.listener.send(connection, LAUNCH_MESSAGE, &fds)
        });
        match sent {
            Ok(()) => {
                if let Some(gang) = &mut self.gang {
                    gang.slots[slot].streams = streams;
                }
                self.request_first_input(lead_key);
                Ok(())
            }
            Err(errno) => {
                self.discard_stdio(lead_key, streams);
                Err(gone(errno))
            }
        }
    }

    /// Handles a kernel's end, as reported by its shim, or noticed as a child's exit after the shim was killed.
    fn on_kernel_ended(&mut self, slot: usize, end: ProcessTermination, usage: AttemptUsage) {
        let Some(gang) = &self.gang else { return };
        let keys = gang.slots[slot].keys.clone();
        if let Some(lead_key) = keys.first()
            && self
                .table
                .get(*lead_key)
                .is_some_and(|entry| entry.process.is_some() && entry.report.is_none())
        {
            self.on_rank_exited(*lead_key, end, usage);
        }
    }

    /// Handles a shim that disconnected without reporting an end: it was killed, and its kernel with it.
    pub(super) fn on_shim_gone(&mut self, connection: usize) {
        let Some(gang) = &mut self.gang else { return };
        gang.listener.close(connection);
        let Some(slot) = gang.slot_of_connection(connection) else { return };
        if gang.slots[slot].is_over {
            return;
        }
        match gang.stage {
            GangStage::Assembling => {
                gang.has_launcher_failed = true;
                self.fail_gang(launch_failure(LaunchStage::Launcher, Errno::ECONNRESET), false);
            }
            GangStage::Running => {
                let keys = gang.slots[slot].keys.clone();
                let has_process = keys
                    .first()
                    .and_then(|lead_key| self.table.get(*lead_key))
                    .is_some_and(|e| e.process.is_some());
                if has_process {
                    // The attempts count as stopped. The kernel's end is noticed as that of a child.
                    keys.iter().rev().for_each(|key| self.on_attempt_event(*key, AttemptEvent::Kill));
                    self.reap_exited_children();
                } else {
                    self.end_unstarted_rank(
                        slot,
                        launch_failure(LaunchStage::Launcher, Errno::ECONNRESET),
                        false,
                    );
                }
            }
            GangStage::Picking | GangStage::Over => {}
        }
    }
}
