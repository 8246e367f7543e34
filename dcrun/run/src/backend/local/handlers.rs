//! Handles the local back end's input: starter messages, journal events and deadlines.

use super::{LocalBackend, LocalBackendMessage};
use crate::backend::journal;
use crate::events;
use crate::starter::{StarterConnection, StarterDisconnect};
use crate::ui::reporter::{JobControl, Reporter};
use dc_host::process::syscalls::{ProcessTermination, cpu_affinity};
use dc_job::job::{JobEvent, next_block_check};
use dc_model::job::TimeLimitWarning;
use dc_model::wire::{EndReport, FileFootprint, FromStarter, ToStarter};
use dc_model::{CpuSet, StopReason};
use dc_spool::progress::SlotProgress;
use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::Pid;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;

/// How long the starter may take to kill all ranks before dcrun kills the starter itself.
pub(super) const KILL_TIMEOUT_NS: u64 = 3_000_000_000;
/// How long the starter may take to read the order to suspend all ranks, before dcrun suspends itself anyway.
const SUSPEND_TIMEOUT_MS: u16 = 1000;

fn send_all(starter: &mut Option<StarterConnection>, messages: &[ToStarter]) {
    let Some(link) = starter else { return };
    for message in messages {
        link.send(message);
    }
    link.flush();
}

impl LocalBackend {
    /// Handles all pending messages and deadlines.
    pub(super) fn handle_pending_messages(&mut self) {
        let mut notices = std::mem::take(&mut self.notices);
        self.mailbox.drain(&mut notices);
        for notice in notices.drain(..) {
            self.on_backend_message(notice);
        }
        self.notices = notices;
        self.receive_from_starter();
        self.check_deadlines();
    }

    fn on_backend_message(&mut self, notice: LocalBackendMessage) {
        match notice {
            LocalBackendMessage::Journal(journal::JournalThreadEvent::Durable { seq, sync }) => {
                self.events.push_back(JobEvent::Durable { seq });
                if let Some(grants) = self.window.on_sync(self.reporter.now_ns(), sync.as_nanos() as u64) {
                    self.events.push_back(JobEvent::GrantWindow { grants });
                }
            }
            LocalBackendMessage::Journal(journal::JournalThreadEvent::Full(error)) => {
                self.reporter
                    .console
                    .print_message(format!("{error}; the job is stopped: free disk space, then resume"));
                self.events.push_back(JobEvent::Stop { reason: StopReason::Error });
            }
            LocalBackendMessage::Journal(journal::JournalThreadEvent::Failed(error)) => {
                self.reporter.print(format!(
                    "the journal: {error}; the job is stopped, and further progress is not recorded"
                ));
                self.journal_failed = true;
                self.events.push_back(JobEvent::Stop { reason: StopReason::Error });
            }
            LocalBackendMessage::Refused(message) => self.on_starter_message(*message),
        }
    }

    fn receive_from_starter(&mut self) {
        let Some(link) = &mut self.starter else { return };
        let mut messages = std::mem::take(&mut self.messages);
        let received = link.receive(&mut messages);
        for message in messages.drain(..) {
            self.on_starter_message(message);
        }
        self.messages = messages;
        if let Err(closed) = received {
            self.on_starter_lost(closed);
        }
    }

    fn on_starter_message(&mut self, message: FromStarter) {
        match message {
            FromStarter::Ready { pid } => {
                self.reporter.print_verbose(|| format!("the starter is process {pid}"));
                self.reporter.emit_event(|| events::JsonEvent::Starter { pid });
            }
            FromStarter::Started { subtask, attempt, from, .. } => {
                self.reporter.on_starter_report(0, &message);
                self.events.push_back(JobEvent::Started { subtask, attempt, from });
            }
            FromStarter::Vacated { subtask, attempt, is_persistent: true } => {
                self.events.push_back(JobEvent::NextRequested { subtask, attempt });
            }
            FromStarter::Vacated { subtask, attempt, .. } => {
                self.events.push_back(JobEvent::SlotVacated { subtask, attempt });
            }
            FromStarter::Ended(EndReport {
                subtask,
                attempt,
                outcome,
                ran_ns,
                stopped,
                checkpoint,
                progress_cells,
                result,
                usage,
                ..
            }) => {
                self.reporter.on_starter_report(0, &message);
                self.on_input_ended(Some(subtask));
                self.measure_attempt(subtask, attempt, outcome, (ran_ns, usage.worked_ns), stopped);
                if outcome.is_success() && !stopped {
                    self.events.push_back(JobEvent::PeakMemory { subtask, attempt, bytes: usage.peak_bytes });
                }
                if usage.footprint != FileFootprint::default() {
                    self.events.push_back(JobEvent::Footprint {
                        subtask,
                        attempt,
                        footprint: usage.footprint,
                    });
                }
                self.events.push_back(JobEvent::Ended {
                    subtask,
                    attempt,
                    outcome,
                    ran_ns,
                    stopped,
                    checkpoint,
                    progress_cells,
                    result,
                });
                // Process at once, so that the starter's notices are printed with the result.
                self.process_events();
            }
            FromStarter::BindingChanged { subtask, rank, wanted, found } => {
                if self.rebound_ranks.insert(rank.0) {
                    let why = self.binding_change_reason(&wanted);
                    self.reporter.print_unless_quiet(format!(
                        "rank {rank} (subtask {subtask}) was given CPUs {wanted}, but runs on {found}: {why}"
                    ));
                }
            }
            FromStarter::WantInput { subtask, attempt, at, room } => {
                let runs = self.job.running(subtask).is_some_and(|running| running.attempt == attempt);
                if let Some(input) = self.reporter.input.as_mut().filter(|_| runs) {
                    input.on_input_request(subtask, attempt, at, room);
                }
            }
            FromStarter::CgroupCreated { dir } => {
                self.cgroup = Some(dc_host::cgroup::group::JobCgroup::from_dir(
                    std::ffi::OsString::from_vec(dir).into(),
                ));
            }
            FromStarter::Usage(sample) => {
                if let Some(recorder) = &mut self.reporter.usage_recorder {
                    recorder.on_sample(&sample, &self.job, self.silences.describe(&self.job));
                }
            }
            FromStarter::Silences(reports) => {
                let orders = self.silences.on_reports(self.reporter.now_ns(), &self.job, reports);
                send_all(&mut self.starter, &orders);
            }
            FromStarter::Stacks { ranks, stacks } => {
                let orders = self.silences.on_stacks(
                    self.reporter.now_ns(),
                    &self.reporter.record.name,
                    ranks,
                    stacks,
                );
                send_all(&mut self.starter, &orders);
            }
            FromStarter::Work { attempt, ranks } => {
                self.events.push_back(JobEvent::RankWork { attempt, ranks })
            }
            FromStarter::Saved { subtask, attempt, has_checkpoint } => {
                self.events.push_back(JobEvent::Saved { subtask, attempt, has_checkpoint });
            }
            FromStarter::Notice { .. } => self.reporter.on_starter_report(0, &message),
            FromStarter::Unkillable { text, .. } => {
                self.reporter.print_verbose(|| format!("{text} has not ended after SIGKILL"));
            }
            FromStarter::Refused { text } => self.reporter.print(text),
            // The starter connection unwraps numbered reports; the others occur only in a cluster.
            FromStarter::State(_)
            | FromStarter::Numbered { .. }
            | FromStarter::OutputFrom(_)
            | FromStarter::Paused { .. }
            | FromStarter::StoppedBySignal { .. }
            | FromStarter::SignalDelivered { .. }
            | FromStarter::OutputClock { .. }
            | FromStarter::Fence(_) => {}
        }
    }

    /// Returns the explanation for the user of why a rank does not run on the CPUs that it was given.
    fn binding_change_reason(&self, wanted: &CpuSet) -> &'static str {
        match cpu_affinity(Pid::from_raw(0)) {
            Ok(allowed)
                if !wanted.is_subset(&allowed) && wanted.is_subset(&self.job.spec().topology.cpus()) =>
            {
                "the other CPUs went offline or left the cpuset since the start"
            }
            _ => "its kernel or MPI binds itself; --bind none leaves it alone",
        }
    }

    /// Cleans up after a starter that died or sent invalid data. All its attempts have ended.
    fn on_starter_lost(&mut self, closed: StarterDisconnect) {
        let Some(link) = self.starter.take() else { return };
        let pid = link.pid();
        let end = link.kill_and_reap();
        self.starter_kill_deadline_ns = None;
        self.on_input_ended(None);
        let keep: Vec<_> =
            self.reporter.merge_stopper.pid().into_iter().chain(crate::web::dcweb_pid()).collect();
        if let Err(error) = dc_host::sweep::kill_descendants(&keep) {
            self.reporter.print(format!("not all processes of the job could be ended: {error}"));
        }
        // The starter may have died before reporting its cgroup.
        self.cgroup = None;
        if let Err(error) = dc_host::sweep::kill_job_cgroups(self.reporter.record.uuid) {
            self.reporter.print(format!("not all processes of the job could be ended: {error}"));
        }
        let how = match (closed, end) {
            (StarterDisconnect::InvalidMessage(error), _) => format!("sent an invalid message ({error})"),
            (StarterDisconnect::Ended, Some(ProcessTermination::Signalled(signal))) => {
                format!("was killed by signal {signal}")
            }
            (StarterDisconnect::Ended, Some(ProcessTermination::Exited(status))) => {
                format!("ended with status {status}")
            }
            (StarterDisconnect::Ended, None) => "closed its socket".to_owned(),
        };
        self.reporter.print_held_notices();
        let mut is_restart_refused = false;
        for rank_slot in self.job.all_running() {
            if self.slots.read(rank_slot.rank).is_some_and(|slot| slot.uses_checkpoints()) {
                let (subtask, attempt, footprint) =
                    (rank_slot.subtask, rank_slot.attempt, FileFootprint::UsesCheckpoints);
                self.events.push_back(JobEvent::Footprint { subtask, attempt, footprint });
            } else if !self.reporter.record.options.failure.has_restart_files {
                is_restart_refused |= self.job.needs_evidence_for_restart(rank_slot.subtask);
            }
        }
        self.reporter.report_starter_lost(pid, &how, is_restart_refused);
        self.measure_lost_attempts();
        self.events.push_back(JobEvent::StarterLost);
    }

    fn check_deadlines(&mut self) {
        let now_ns = self.reporter.now_ns();
        if let Some(limit_ns) = &mut self.time_limit_ns
            && let Some(detector) = &mut self.outer_pauses
            && let Some(length) = detector.take_pause()
        {
            *limit_ns = limit_ns.saturating_add(length.as_nanos() as u64);
        }
        if self.time_limit_ns.is_some_and(|limit| now_ns >= limit) {
            self.time_limit_ns = None;
            self.events.push_back(JobEvent::Stop { reason: StopReason::TimeLimit });
        }
        if matches!(next_block_check(&self.job), Some(due) if now_ns >= due) {
            self.events.push_back(JobEvent::Deadline);
        }
        if self.starter_kill_deadline_ns.is_some_and(|due| now_ns >= due) {
            self.starter_kill_deadline_ns = None;
            if let Some(link) = &self.starter {
                link.kill();
            }
        }
    }

    fn send_signal_to_ranks(&mut self, signal: u8, leaders_only: bool, wants_checkpoint: bool) {
        if let Some(link) = &mut self.starter {
            link.send(&ToStarter::Signal { signal, only: None, leaders_only, wants_checkpoint, number: 0 });
            link.flush();
        }
    }
}

impl JobControl for LocalBackend {
    fn reporter(&mut self) -> &mut Reporter {
        &mut self.reporter
    }

    fn stop(&mut self, reason: StopReason) {
        self.events.push_back(JobEvent::Stop { reason });
    }

    fn kill_ranks(&mut self) {
        self.reporter.print_unless_quiet("killing all ranks");
        if let Some(link) = &mut self.starter {
            link.send(&ToStarter::KillAll);
            self.starter_kill_deadline_ns.get_or_insert(self.reporter.now_ns() + KILL_TIMEOUT_NS);
        }
    }

    fn signal_ranks(&mut self, signal: u8) {
        self.send_signal_to_ranks(signal, false, false);
    }

    fn warn_ranks(&mut self, warning: TimeLimitWarning) {
        self.send_signal_to_ranks(warning.signal, warning.leaders_only, true);
    }

    fn request_checkpoints(&mut self) {
        self.send_signal_to_ranks(nix::libc::SIGCONT as u8, true, true);
    }

    fn set_launch_horizon(&mut self, left_ns: u64) {
        self.events.push_back(JobEvent::Horizon { left_ns });
    }

    fn flush(&mut self) {
        while let Some(link) = self.starter.as_ref().filter(|link| link.has_unsent()) {
            let mut fds = [PollFd::new(link.as_fd(), PollFlags::POLLOUT)];
            if !matches!(poll(&mut fds, SUSPEND_TIMEOUT_MS), Ok(1)) {
                break;
            }
            self.starter.iter_mut().for_each(StarterConnection::flush);
        }
    }

    fn refresh_progress(&mut self) {
        for rank_slot in self.reporter.job.all_running_attempts() {
            let said = self.slots.read(rank_slot.rank).filter(|said| said.subtask == rank_slot.subtask);
            if let Some(SlotProgress { subtask, attempt, cells, checkpoints, .. }) = said {
                self.reporter.on_progress(dc_model::cluster::RankProgress {
                    subtask,
                    attempt,
                    cells,
                    checkpoints: checkpoints as u32,
                });
            }
        }
    }
}
