//! Shutdown of the starter: kills every rank and all its descendants, even those that have detached.

use super::Starter;
use crate::attempt::table::AttemptEndReport;
use crate::checkpoint::lookups::HelperEvent;
use dc_host::process::syscalls::signal_group;
use dc_host::sweep::kill_descendants;
use dc_model::Outcome;
use nix::libc::SIGKILL;
use nix::poll::{PollFd, PollFlags, poll};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// How long a starter that is shutting down waits for dcrun to read its last messages.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

impl Starter {
    /// Kills all ranks and their descendants. Returns whether no process of the job is left: one that is stuck in the
    /// kernel (on a disk that hangs) has its SIGKILL pending.
    pub(super) fn kill_all_processes(&mut self) -> bool {
        // Process groups are killed first: they contain most processes.
        for process in
            self.table.values().filter_map(|entry| entry.process.filter(|_| entry.report.is_none()))
        {
            let _ = signal_group(process.pid, SIGKILL as u8);
        }
        let is_all_gone = kill_descendants(&[]).is_ok();
        if let Some(gang) = &mut self.gang {
            gang.on_all_killed();
        }
        self.drop_gang();
        is_all_gone
    }

    /// Waits briefly until the output of killed ranks is written to their files.
    pub(super) fn flush_output_files(&mut self) {
        self.drains.on_all_ended();
        let end = Instant::now() + FINAL_FLUSH_TIMEOUT;
        while !self.drains.is_empty() && Instant::now() < end {
            let left = end.saturating_duration_since(Instant::now()).as_millis();
            let mut wakeup = [PollFd::new(self.lookups.helper_events.as_fd(), PollFlags::POLLIN)];
            let _ = poll(&mut wakeup, u16::try_from(left).unwrap_or(u16::MAX));
            for answer in self.lookups.helper_events.take() {
                // Nothing is launched any more.
                if !matches!(
                    answer,
                    HelperEvent::Picked { .. } | HelperEvent::PickedSets(_) | HelperEvent::RestartFiles(..)
                ) {
                    self.on_helper_event(answer);
                }
            }
        }
    }

    /// Reports all killed attempts to dcrun, if it still listens.
    pub(super) fn report_all_killed(&mut self) {
        self.flush_output_files();
        for mut entry in self.table.drain() {
            let killed = AttemptEndReport {
                stopped: true,
                ..AttemptEndReport::from_outcome(Outcome::Signalled(SIGKILL as u8))
            };
            entry.report.get_or_insert(killed);
            entry.end_message().iter().for_each(|message| self.control.send(message));
        }
        let end = Instant::now() + FINAL_FLUSH_TIMEOUT;
        loop {
            self.streams.on_readable(&mut self.output);
            self.control.flush();
            self.output.flush();
            let left = end.saturating_duration_since(Instant::now());
            let all_sent = self.streams.is_empty()
                && !self.output.has_unsent_bytes()
                && !self.control.has_unsent_bytes();
            if all_sent || left.is_zero() || self.poll_descriptors(Some(left)).is_err() {
                return;
            }
        }
    }
}
