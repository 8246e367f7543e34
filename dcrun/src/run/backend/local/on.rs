//! Handles the local back end's input: starter messages, journal events and deadlines.

use super::starter::Closed;
use super::{Local, Notice};
use crate::run::backend::journal;
use crate::run::ui::events;
use crate::run::ui::reporter::{Driver, Front};
use dc_host::process::calls::{End, affinity};
use dc_model::job::Warning;
use dc_model::wire::{FileFootprint, FromStarter, ToStarter};
use dc_model::{CpuSet, StopReason};
use dc_spool::progress::Progress;
use dcsched_core::job::Event;
use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::Pid;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;

/// How long the starter may take to kill everything before it is killed itself.
pub(super) const KILL_PATIENCE_NS: u64 = 3_000_000_000;
/// How long the starter may take to read the order to stop all ranks, before dcrun stops anyway.
const HOLD_PATIENCE_MS: u16 = 1000;

impl Local {
    /// Handles all pending messages and deadlines.
    pub(super) fn on_all(&mut self) {
        let mut notices = std::mem::take(&mut self.notices);
        self.mailbox.drain(&mut notices);
        for notice in notices.drain(..) {
            self.on_notice(notice);
        }
        self.notices = notices;
        self.on_starter();
        self.on_time();
    }

    fn on_notice(&mut self, notice: Notice) {
        match notice {
            Notice::Journal(journal::Told::Durable { seq, sync }) => {
                self.events.push_back(Event::Durable { seq });
                if let Some(grants) = self.window.on_sync(self.front.now_ns(), sync.as_nanos() as u64) {
                    self.events.push_back(Event::Window { grants });
                }
            }
            Notice::Journal(journal::Told::Full(error)) => {
                self.front.console.say(format!("{error}; the job is stopped: free disk space, then resume"));
                self.events.push_back(Event::Stop { reason: StopReason::Error });
            }
            Notice::Journal(journal::Told::Failed(error)) => {
                self.front.say(format!(
                    "the journal: {error}; the job is stopped, and further progress is not recorded"
                ));
                self.journal_failed = true;
                self.events.push_back(Event::Stop { reason: StopReason::Error });
            }
            Notice::Refused(message) => self.on_message(*message),
        }
    }

    fn on_starter(&mut self) {
        let Some(link) = &mut self.link else { return };
        let mut messages = std::mem::take(&mut self.messages);
        let received = link.receive(&mut messages);
        for message in messages.drain(..) {
            self.on_message(message);
        }
        self.messages = messages;
        if let Err(closed) = received {
            self.on_starter_lost(closed);
        }
    }

    fn on_message(&mut self, message: FromStarter) {
        match message {
            FromStarter::Ready { pid } => {
                self.front.tell_detail(|| format!("the starter is process {pid}"));
                self.front.event(|| events::Event::Starter { pid });
            }
            FromStarter::Started { subtask, attempt, from, .. } => {
                self.front.on_report(0, &message);
                self.events.push_back(Event::Started { subtask, attempt, from });
            }
            FromStarter::Vacated { subtask, attempt, stays: true } => {
                self.events.push_back(Event::Asks { subtask, attempt });
            }
            FromStarter::Vacated { subtask, attempt, .. } => {
                self.events.push_back(Event::Vacated { subtask, attempt });
            }
            FromStarter::Ended {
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
            } => {
                self.front.on_report(0, &message);
                self.on_input_ended(Some(subtask));
                self.measure(subtask, attempt, outcome, (ran_ns, usage.worked_ns), stopped);
                if outcome.success() && !stopped {
                    self.events.push_back(Event::Peak { subtask, attempt, bytes: usage.peak_bytes });
                }
                if usage.footprint != FileFootprint::default() {
                    self.events.push_back(Event::Footprint { subtask, attempt, footprint: usage.footprint });
                }
                self.events.push_back(Event::Ended {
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
                self.decide();
            }
            FromStarter::Rebound { subtask, rank, wanted, found } => {
                if self.rebound.insert(rank.0) {
                    let why = self.why_rebound(&wanted);
                    self.front.say_if_not_quiet(format!(
                        "rank {rank} (subtask {subtask}) was given CPUs {wanted}, but runs on {found}: {why}"
                    ));
                }
            }
            FromStarter::WantInput { subtask, attempt, at, room } => {
                let runs = self.job.running(subtask).is_some_and(|running| running.attempt == attempt);
                if let Some(input) = self.front.input.as_mut().filter(|_| runs) {
                    input.on_want(subtask, attempt, at, room);
                }
            }
            FromStarter::Grouped { dir } => {
                self.group =
                    Some(dc_host::cgroup::group::Group::at(std::ffi::OsString::from_vec(dir).into()));
            }
            FromStarter::Notice { .. } => self.front.on_report(0, &message),
            FromStarter::Refused { text } => self.front.say(text),
            // The starter connection unwraps numbered reports; the others occur only in a cluster.
            FromStarter::State(_)
            | FromStarter::Numbered { .. }
            | FromStarter::OutputFrom(_)
            | FromStarter::Paused { .. }
            | FromStarter::Saved { .. }
            | FromStarter::Fence(_) => {}
        }
    }

    /// Why a rank does not run on the CPUs that it was given.
    fn why_rebound(&self, wanted: &CpuSet) -> &'static str {
        match affinity(Pid::from_raw(0)) {
            Ok(allowed)
                if !wanted.is_subset(&allowed) && wanted.is_subset(&self.job.spec().topology.cpus()) =>
            {
                "the other CPUs went offline or left the cpuset since the start"
            }
            _ => "its kernel or MPI binds itself; --bind none leaves it alone",
        }
    }

    /// Cleans up after a starter that died or sent invalid data. All its attempts have ended.
    fn on_starter_lost(&mut self, closed: Closed) {
        let Some(link) = self.link.take() else { return };
        let pid = link.pid();
        let end = link.bury();
        self.starter_dies_ns = None;
        self.on_input_ended(None);
        let keep: Vec<_> = self.front.leash.pid().into_iter().chain(crate::run::web::pid()).collect();
        if let Err(error) = dc_host::sweep::kill_descendants(&keep) {
            self.front.say(format!("not all processes of the job could be ended: {error}"));
        }
        // The starter may have died before reporting its cgroup.
        self.group = None;
        if let Err(error) = dc_host::sweep::kill_groups(self.front.record.uuid) {
            self.front.say(format!("not all processes of the job could be ended: {error}"));
        }
        let how = match (closed, end) {
            (Closed::Foreign(error), _) => format!("sent an invalid message ({error})"),
            (Closed::Ended, Some(End::Signalled(signal))) => format!("was killed by signal {signal}"),
            (Closed::Ended, Some(End::Exited(status))) => format!("ended with status {status}"),
            (Closed::Ended, None) => "closed its socket".to_owned(),
        };
        self.front.say_unsaid();
        let mut uses_dc = false;
        for lane in self.job.all_running() {
            let Some(slot) = self.slots.read(lane.rank) else { continue };
            let (subtask, attempt) = (lane.subtask, lane.attempt);
            let footprint = FileFootprint::of_slot(slot.checkpoints.try_into().unwrap_or(u32::MAX));
            uses_dc |= self.job.spec().is_gang() || footprint == FileFootprint::Checkpointed;
            self.events.push_back(Event::Footprint { subtask, attempt, footprint });
        }
        self.front.tell_starter_lost(pid, &how, self.job.protects_files() && !uses_dc);
        self.measure_lost();
        self.events.push_back(Event::StarterLost);
    }

    fn on_time(&mut self) {
        let now_ns = self.front.now_ns();
        if self.time_limit_ns.is_some_and(|limit| now_ns >= limit) {
            self.time_limit_ns = None;
            self.events.push_back(Event::Stop { reason: StopReason::TimeLimit });
        }
        if self.starter_dies_ns.is_some_and(|due| now_ns >= due) {
            self.starter_dies_ns = None;
            if let Some(link) = &self.link {
                link.kill();
            }
        }
    }

    fn send_to_ranks(&mut self, signal: u8, leaders_only: bool, wants_checkpoint: bool) {
        if let Some(link) = &mut self.link {
            link.send(&ToStarter::Signal { signal, only: None, leaders_only, wants_checkpoint });
            link.flush();
        }
    }
}

impl Driver for Local {
    fn front(&mut self) -> &mut Front {
        &mut self.front
    }

    fn stop(&mut self, reason: StopReason) {
        self.events.push_back(Event::Stop { reason });
    }

    fn kill_ranks(&mut self) {
        self.front.say_if_not_quiet("killing all ranks");
        if let Some(link) = &mut self.link {
            link.send(&ToStarter::KillAll);
            self.starter_dies_ns.get_or_insert(self.front.now_ns() + KILL_PATIENCE_NS);
        }
    }

    fn signal_ranks(&mut self, signal: u8) {
        self.send_to_ranks(signal, false, false);
    }

    fn warn_ranks(&mut self, warning: Warning) {
        self.send_to_ranks(warning.signal, warning.leaders_only, true);
    }

    fn request_checkpoints(&mut self) {
        self.send_to_ranks(nix::libc::SIGCONT as u8, true, true);
    }

    fn set_horizon(&mut self, left_ns: u64) {
        self.events.push_back(Event::Horizon { left_ns });
    }

    fn flush(&mut self) {
        while let Some(link) = self.link.as_ref().filter(|link| link.has_unsent()) {
            let mut fds = [PollFd::new(link.as_fd(), PollFlags::POLLOUT)];
            if !matches!(poll(&mut fds, HOLD_PATIENCE_MS), Ok(1)) {
                break;
            }
            self.link.iter_mut().for_each(super::starter::Link::flush);
        }
    }

    fn look(&mut self) {
        for lane in self.front.job.all_running() {
            let said = self.slots.read(lane.rank).filter(|said| said.subtask == lane.subtask);
            if let Some(Progress { subtask, attempt, cells, checkpoints, .. }) = said {
                self.front.on_progress(dc_model::cluster::RankProgress {
                    subtask,
                    attempt,
                    cells,
                    checkpoints: checkpoints as u32,
                });
            }
        }
    }
}
