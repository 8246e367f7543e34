//! Shutdown of the starter: kills every rank and all its descendants, even those that have detached.

use super::{Starter, StarterExitReason};
use crate::checkpoint_files::pruner::CheckpointPruner;
use crate::helper_events::HelperEvent;
use crate::table::AttemptEndReport;
use crate::table::signals::kill_all_processes;
use nix::libc::SIGKILL;
use nix::poll::{PollFd, PollFlags, poll};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// How long a starter that is shutting down waits for dcrun to read its last messages.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

impl Starter {
    pub(super) fn shut_down(mut self, reason: StarterExitReason) {
        let is_all_gone = kill_all_processes(&self.table);
        if let Some(gang) = &mut self.gang {
            gang.on_all_killed();
        }
        self.drop_gang();
        self.cgroups.remove_rank_cgroups();
        match reason {
            StarterExitReason::Finished => {
                if let Some(job) = &mut self.job {
                    std::mem::replace(&mut job.pruner, CheckpointPruner::NotStarted).finish();
                }
                if self.serve.is_some() {
                    self.cgroups.remove_job_cgroup();
                }
            }
            StarterExitReason::Closed => {
                self.flush_output_files();
                self.cgroups.remove_job_cgroup();
            }
            StarterExitReason::KillAll => self.report_all_killed(),
        }
        if let Some(mut job) = self.job.take() {
            job.container = None;
            self.scripts.remove_files_of_job(job.uuid);
        }
        self.exec_sessions.close_display();
        // If processes are left, the socket and lock files stay: whoever finds them looks for leftovers.
        if let Some(serve) = self.serve.take()
            && is_all_gone
        {
            serve.close();
        }
    }

    /// Waits briefly until the output of killed ranks is written to their files.
    fn flush_output_files(&mut self) {
        self.io.on_all_killed();
        let end = Instant::now() + FINAL_FLUSH_TIMEOUT;
        while !self.io.drains().is_empty() && Instant::now() < end {
            let left = end.saturating_duration_since(Instant::now()).as_millis();
            let mut wakeup = [PollFd::new(self.lookups.helper_events.as_fd(), PollFlags::POLLIN)];
            let _ = poll(&mut wakeup, u16::try_from(left).unwrap_or(u16::MAX));
            for event in self.lookups.helper_events.take() {
                // Nothing is launched any more.
                if !matches!(
                    event,
                    HelperEvent::Picked { .. } | HelperEvent::PickedSets(_) | HelperEvent::RestartFiles(..)
                ) {
                    self.on_helper_event(event);
                }
            }
        }
    }

    /// Reports all killed attempts to dcrun, if it still listens.
    fn report_all_killed(&mut self) {
        self.flush_output_files();
        for mut entry in self.table.drain() {
            entry.report.get_or_insert(AttemptEndReport::stopped_by(SIGKILL as u8));
            if let Some(message) = entry.end_message() {
                self.control.send(&message);
            }
        }
        let end = Instant::now() + FINAL_FLUSH_TIMEOUT;
        loop {
            self.io.read_pipes();
            self.control.flush();
            self.io.socket_mut().flush();
            let left = end.saturating_duration_since(Instant::now());
            let all_sent = self.io.pipes().is_empty()
                && !self.io.socket().has_unsent_bytes()
                && !self.control.has_unsent_bytes();
            if all_sent || left.is_zero() || self.poll_descriptors(Some(left)).is_err() {
                return;
            }
        }
    }
}
