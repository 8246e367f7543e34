//! Ranks under an MPI's own launcher. The launcher starts a shim for each rank, which connects to the starter; the
//! kernels start when all shims are connected.

use super::{Stage, Starter, memory_file, refused};
use crate::attempt::Event;
use crate::shim::protocol::{FromShim, GO, Orders, REAP};
use crate::table::AttemptKey;
use dc_host::launch::Refused;
use dc_host::process::calls::End;
use dc_model::wire::Usage;
use dc_model::{LaunchStage, Outcome};
use nix::errno::Errno;
use std::ffi::CString;
use std::os::fd::{AsFd, OwnedFd};

impl Starter {
    pub(super) fn on_shim(&mut self, connection: usize, word: FromShim) {
        let Some(gang) = &mut self.gang else { return };
        match (word, gang.seat_of(connection)) {
            (FromShim::Hello { token, rank, size }, None) => {
                let count = gang.seats.len();
                let is_ours = token == gang.listener.token && gang.stage == Stage::Assembling;
                let free = gang.seats.get_mut(rank as usize).filter(|seat| seat.shim.is_none());
                match free.filter(|_| is_ours && (size == 0 || size as usize == count)) {
                    Some(seat) => seat.shim = Some(connection),
                    None => return gang.listener.close(connection),
                }
                if gang.seats.iter().all(|seat| seat.shim.is_some()) {
                    gang.stage = Stage::Running;
                    self.start_kernels();
                }
            }
            (FromShim::Started(launched), Some(seat)) => self.on_kernel_started(seat, &launched),
            (FromShim::Refused(Refused { stage, errno }), Some(seat)) => {
                self.end_seat(seat, Outcome::NotLaunched { stage, errno }, false);
                self.close_shim(connection);
            }
            (FromShim::Ended(end, usage), Some(seat)) => {
                let lead = gang.seats[seat].keys.first().copied();
                self.on_kernel_ended(seat, end, usage);
                if !lead.is_some_and(|lead| self.is_leaving(lead)) {
                    self.release_shim(seat);
                }
            }
            _ => self.on_shim_gone(connection),
        }
    }

    /// Lets a rank's shim reap its kernel, kill what is left of that, and exit.
    pub(super) fn release_shim(&self, seat: usize) {
        if let Some(gang) = &self.gang
            && let Some(connection) = gang.seats[seat].shim
        {
            let _ = gang.listener.send(connection, REAP, &[]);
        }
    }

    fn close_shim(&mut self, connection: usize) {
        if let Some(gang) = &mut self.gang {
            gang.listener.close(connection);
        }
    }

    /// Tells a shim to start its kernel; `extra` is an additional variable, or empty.
    pub(super) fn order_shim(
        &mut self,
        connection: usize,
        seat: usize,
        lead: AttemptKey,
        extra: Vec<u8>,
    ) -> Result<(), Refused> {
        let gone = |errno: Errno| Refused { stage: LaunchStage::Launcher, errno: errno as i32 };
        let mut orders = None;
        let mut files: Vec<OwnedFd> = Vec::new();
        let made = self.make(lead, |_, plan| {
            let bytes = |list: &[&[CString]; 2]| -> Vec<Vec<u8>> {
                list.iter().flat_map(|part| part.iter()).map(|item| item.to_bytes().to_vec()).collect()
            };
            let mut env = bytes(&[&[], plan.env[1]]);
            if !extra.is_empty() {
                env.push(extra);
            }
            orders = Some(Orders {
                program: plan.program.to_bytes().to_vec(),
                argv: bytes(&plan.argv),
                env,
                cwd: plan.cwd.map(|cwd| cwd.to_bytes().to_vec()),
                cpus: plan.cpus.clone(),
                numa: plan.numa,
                groups: bytes(&[plan.groups, &[]]),
                files_max: plan.files_max,
            });
            for stream in [Some(plan.stdout), Some(plan.stderr), plan.stdin].into_iter().flatten() {
                let copy = stream.try_clone_to_owned();
                files.push(copy.map_err(|e| gone(e.raw_os_error().map_or(Errno::EMFILE, Errno::from_raw)))?);
            }
            Ok(())
        })?;
        if let Some(entry) = self.table.get_mut(lead) {
            entry.own_files = made.ends.own;
        }
        let streams = made.ends.streams;
        let sent = memory_file(&orders.unwrap_or_default().encode()).and_then(|file| {
            let mut fds = vec![file.as_fd()];
            fds.extend(files.iter().map(AsFd::as_fd));
            self.gang.as_ref().ok_or(Errno::ECHILD)?.listener.send(connection, GO, &fds)
        });
        match sent {
            Ok(()) => {
                if let Some(gang) = &mut self.gang {
                    gang.seats[seat].streams = streams;
                }
                self.want_first_input(lead);
                Ok(())
            }
            Err(errno) => {
                self.disconnect(lead, streams);
                Err(gone(errno))
            }
        }
    }

    /// Handles a kernel's end, as reported by its shim, or noticed as a child's exit after the shim was killed.
    fn on_kernel_ended(&mut self, seat: usize, end: End, usage: Usage) {
        let Some(gang) = &self.gang else { return };
        let keys = gang.seats[seat].keys.clone();
        if let Some(lead) = keys.first()
            && self.table.get(*lead).is_some_and(|entry| entry.process.is_some() && entry.report.is_none())
        {
            self.on_rank_exited(*lead, end, usage);
        }
    }

    /// Handles a shim that disconnected without reporting an end: it was killed, and its kernel with it.
    pub(super) fn on_shim_gone(&mut self, connection: usize) {
        let Some(gang) = &mut self.gang else { return };
        gang.listener.close(connection);
        let Some(seat) = gang.seat_of(connection) else { return };
        if gang.seats[seat].is_over {
            return;
        }
        match gang.stage {
            Stage::Assembling => {
                gang.failed = true;
                self.fail_gang(refused(LaunchStage::Launcher, Errno::ECONNRESET), false);
            }
            Stage::Running => {
                let keys = gang.seats[seat].keys.clone();
                let has_process =
                    keys.first().and_then(|lead| self.table.get(*lead)).is_some_and(|e| e.process.is_some());
                if has_process {
                    // The attempts count as stopped. The kernel's end is noticed as that of a child.
                    keys.iter().rev().for_each(|key| self.on_event(*key, Event::Kill));
                    self.on_children();
                } else {
                    self.end_seat(seat, refused(LaunchStage::Launcher, Errno::ECONNRESET), false);
                }
            }
            Stage::Picking | Stage::Over => {}
        }
    }
}
