//! Performs the actions of the job's state machine on this machine.

use super::neighbours::Telling;
use super::on::KILL_PATIENCE_NS;
use super::starter::Link;
use super::{Local, Notice};
use dc_model::wire::{FromStarter, ToStarter};
use dc_model::{Attempt, LaunchStage, Outcome, Record, Restart, StopReason, SubtaskId, exit};
use dcsched_core::job::order::launch;
use dcsched_core::job::{Action, Event, Member};
use std::os::fd::AsFd;

/// Limit on stdin bytes queued for the starter, because commands queue behind them.
const INPUT_UNSENT_BYTES_MAX: usize = 1 << 20;

impl Local {
    pub(super) fn perform(&mut self, action: Action) {
        match action {
            Action::Append { seq, record } => self.append(seq, record),
            Action::Sync => self.sync_now = !self.discards,
            Action::Launch { subtask, attempt, rank, placement, before, after } => {
                let launch = launch(&self.front.record, subtask, attempt, rank, &placement, before, after);
                let Some(launch) = launch else { return };
                self.on_launching();
                if self.refuse_without_input(subtask, attempt) {
                    return;
                }
                self.send(&ToStarter::Launch(Box::new(launch)));
            }
            Action::LaunchGang { attempt, members, nodes, before } => {
                self.on_launching();
                self.launch_gang(attempt, &members, &nodes, before);
            }
            Action::Stop { subtask, attempt, signal, .. } => {
                self.send(&ToStarter::Stop { subtask, attempt, signal });
            }
            Action::Dismiss { subtask, attempt, .. } => self.send(&ToStarter::Dismiss { subtask, attempt }),
            Action::StartStarter => self.start_starter(),
            // On one machine, no other job can use the released cores.
            Action::Released { .. } | Action::Interrupted { .. } | Action::TasksLost { .. } => {}
            Action::Merge => self.is_merge_due = true,
            Action::Finish { status } => self.finish = Some(status),
        }
    }

    fn on_launching(&mut self) {
        self.window.on_launch();
        if self.telling == Telling::NotYet {
            self.telling = Telling::Due;
        }
    }

    fn launch_gang(&mut self, attempt: Attempt, members: &[Member], nodes: &[u32], before: Option<Restart>) {
        let Some(launcher) = &self.launcher else { return };
        let gang =
            dcsched_core::job::order::gang(&self.front.record, launcher, attempt, members, nodes, before);
        self.send(&ToStarter::Gang(Box::new(gang)));
    }

    fn send(&mut self, message: &ToStarter) {
        if let Some(link) = &mut self.link {
            link.send(message);
        }
    }

    fn append(&mut self, seq: u64, record: Record) {
        let shown = self.front.on_record(&record);
        debug_assert!(shown.is_ok(), "the core decided it: {record:?}");
        if let Record::Stopping { .. } = &record {
            let grace_ns = u64::try_from(self.front.view.grace().as_nanos()).unwrap_or(u64::MAX);
            let patience_ns = grace_ns.saturating_add(KILL_PATIENCE_NS);
            self.stopped_by_ns = Some(self.front.now_ns().saturating_add(patience_ns));
            self.link.iter().for_each(Link::wake);
        }
        // With --web the page reads the last records from the open file.
        if matches!(record, Record::Ended { status: exit::OK })
            && !self.front.view.keep
            && !self.front.view.web
        {
            // The directory and its journal are removed next, so skip the sync.
            self.records.clear();
            self.discards = true;
            self.events.push_back(Event::Durable { seq });
            return;
        }
        self.records.push((seq, record));
    }

    /// Refuses to start a subtask whose input is not kept from its beginning: it would get different input.
    fn refuse_without_input(&self, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(input) = self.front.input.as_ref().filter(|input| input.is_lost_for(subtask)) else {
            return false;
        };
        self.front.say(format!(
            "the standard input of subtask {subtask} was longer than the {} bytes that are kept, and \
             cannot be given again: DC_STDIN_KEEP keeps more, and a file (-i FILE or < FILE) has no such \
             limit",
            input.kept_bytes_max()
        ));
        let outcome = Outcome::NotLaunched { stage: LaunchStage::Input, errno: nix::libc::ENODATA };
        self.mailbox.push(Notice::Refused(Box::new(FromStarter::Ended {
            subtask,
            attempt,
            outcome,
            ran_ns: 0,
            stopped: false,
            checkpoint: None,
            progress_cells: 0,
            result: None,
            memory_short: false,
            usage: Default::default(),
        })));
        true
    }

    /// Sends stdin to waiting ranks until the socket is full. The event loop wakes when it is writable again.
    pub(super) fn serve_input(&mut self) {
        let (Some(input), Some(link)) = (&mut self.front.input, &mut self.link) else { return };
        loop {
            let is_cut = input.serve(|message| {
                link.send(message);
                link.unsent_bytes() < INPUT_UNSENT_BYTES_MAX
            });
            link.flush();
            if !is_cut || link.has_unsent() {
                return;
            }
        }
    }

    /// Stops forwarding stdin to a rank that has ended; `None` means all ranks.
    pub(super) fn on_input_ended(&mut self, subtask: Option<SubtaskId>) {
        self.front.input.iter_mut().for_each(|input| input.on_ended(subtask));
    }

    fn start_starter(&mut self) {
        // The previous starter may have opened any of the files.
        self.hello.streams.fresh = false;
        match Link::start(&self.program, self.slots.as_fd(), self.front.record.uuid) {
            Ok((mut link, output)) => {
                link.greet(self.hello.clone());
                self.front.attach(output);
                self.link = Some(link);
            }
            Err(error) => {
                self.front.say(format!("{error}; the job is stopped"));
                self.events.push_back(Event::Stop { reason: StopReason::Error });
                // Launches made in the meantime reached no starter.
                self.events.push_back(Event::StarterLost);
            }
        }
    }
}
