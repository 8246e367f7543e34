//! Performs the actions of the job's state machine on this machine.

use super::handlers::KILL_TIMEOUT_NS;
use super::neighbours::NeighbourWarningState;
use super::{LocalBackend, LocalBackendMessage};
use crate::starter::StarterConnection;
use dc_job::job::launch_order::attempt_launch_order;
use dc_job::job::{GangMember, JobAction, JobEvent};
use dc_model::wire::{EndReport, FromStarter, ToStarter};
use dc_model::{Attempt, LaunchStage, Outcome, Record, Restart, StopReason, SubtaskId, exit};
use std::os::fd::AsFd;

/// Limit on stdin bytes queued for the starter, because dcrun's commands to the starter queue behind them.
const INPUT_UNSENT_BYTES_MAX: usize = 1 << 20;

impl LocalBackend {
    pub(super) fn perform_action(&mut self, action: JobAction) {
        match action {
            JobAction::Append { seq, record } => self.append_record(seq, record),
            JobAction::Sync => self.sync_now = !self.discards_journal,
            JobAction::Launch { subtask, attempt, rank, placement, before, after } => {
                let launch = attempt_launch_order(
                    &self.reporter.record,
                    subtask,
                    attempt,
                    rank,
                    &placement,
                    before,
                    after,
                );
                let Some(launch) = launch else { return };
                self.on_launching();
                if self.refuse_launch_if_stdin_lost(subtask, attempt) {
                    return;
                }
                self.send_to_starter(&ToStarter::Launch(Box::new(launch)));
            }
            JobAction::LaunchGang { attempt, members, nodes, before } => {
                self.on_launching();
                self.launch_gang(attempt, &members, &nodes, before);
            }
            JobAction::Stop { subtask, attempt, signal, .. } => {
                self.send_to_starter(&ToStarter::Stop { subtask, attempt, signal });
            }
            JobAction::DismissWorker { subtask, attempt, .. } => {
                self.send_to_starter(&ToStarter::Dismiss { subtask, attempt })
            }
            JobAction::RequestCheckpoint { subtask, attempt, within_ns, .. } => {
                self.send_to_starter(&ToStarter::Save { subtask, attempt, within_ms: within_ns / 1_000_000 })
            }
            JobAction::StartStarter => self.spawn_starter(),
            // On one machine, no other job can use the released cores.
            JobAction::CoresReleased { .. } | JobAction::Interrupted { .. } | JobAction::TasksLost { .. } => {
            }
            JobAction::Merge => self.is_merge_due = true,
            JobAction::Finish { status } => self.exit_status = Some(status),
        }
    }

    fn on_launching(&mut self) {
        self.window.on_launch();
        if self.neighbour_warning == NeighbourWarningState::NotYet {
            self.neighbour_warning = NeighbourWarningState::Due;
        }
    }

    fn launch_gang(
        &mut self,
        attempt: Attempt,
        members: &[GangMember],
        nodes: &[u32],
        before: Option<Restart>,
    ) {
        let Some(launcher) = &self.launcher else { return };
        let gang = dc_job::job::launch_order::gang_launch_order(
            &self.reporter.record,
            launcher,
            attempt,
            members,
            nodes,
            before,
        );
        self.send_to_starter(&ToStarter::Gang(Box::new(gang)));
    }

    fn send_to_starter(&mut self, message: &ToStarter) {
        if let Some(link) = &mut self.starter {
            link.send(message);
        }
    }

    fn append_record(&mut self, seq: u64, record: Record) {
        let shown = self.reporter.on_record(&record);
        debug_assert!(shown.is_ok(), "the core decided it: {record:?}");
        if let Record::Stopping { .. } = &record {
            let grace_ns = u64::try_from(self.reporter.run_options.grace().as_nanos()).unwrap_or(u64::MAX);
            let patience_ns = grace_ns.saturating_add(KILL_TIMEOUT_NS);
            self.stop_deadline_ns = Some(self.reporter.now_ns().saturating_add(patience_ns));
            self.starter.iter().for_each(StarterConnection::send_sigcont);
        }
        // With --web the page reads the last records from the open file.
        if matches!(record, Record::Ended { status: exit::OK })
            && !self.reporter.run_options.keep
            && !self.reporter.run_options.web
        {
            // The directory and its journal are removed next, so skip the sync.
            self.records.clear();
            self.discards_journal = true;
            self.events.push_back(JobEvent::Durable { seq });
            return;
        }
        self.records.push((seq, record));
    }

    /// Refuses to start a subtask if the beginning of its stdin is no longer buffered, because it would get different
    /// input. Returns whether it refused.
    fn refuse_launch_if_stdin_lost(&self, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(input) = self.reporter.input.as_ref().filter(|input| input.is_input_lost_for(subtask))
        else {
            return false;
        };
        self.reporter.print(format!(
            "the standard input of subtask {subtask} was longer than the {} bytes that are kept, and \
             cannot be given again: DC_STDIN_KEEP keeps more, and a file (-i FILE or < FILE) has no such \
             limit",
            input.buffer_bytes_max()
        ));
        let outcome = Outcome::NotLaunched { stage: LaunchStage::Input, errno: nix::libc::ENODATA };
        self.mailbox.push(LocalBackendMessage::Refused(Box::new(FromStarter::Ended(EndReport {
            subtask,
            attempt,
            outcome,
            ran_ns: 0,
            stopped: false,
            checkpoint: None,
            progress_cells: 0,
            result: None,
            oom_seen: false,
            usage: Default::default(),
        }))));
        true
    }

    /// Sends stdin to waiting ranks until the socket is full. The event loop wakes when it is writable again.
    pub(super) fn forward_stdin_to_ranks(&mut self) {
        let (Some(input), Some(link)) = (&mut self.reporter.input, &mut self.starter) else { return };
        loop {
            let is_cut = input.send_to_waiting_ranks(|message| {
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
        self.reporter.input.iter_mut().for_each(|input| input.on_rank_ended(subtask));
    }

    fn spawn_starter(&mut self) {
        // The previous starter may have opened any of the files.
        self.hello.streams.is_first_open = false;
        match StarterConnection::spawn(&self.program, self.slots.as_fd(), self.reporter.record.uuid) {
            Ok((mut link, output)) => {
                link.send_hello(self.hello.clone());
                self.reporter.attach_output(output);
                self.starter = Some(link);
            }
            Err(error) => {
                self.reporter.print(format!("{error}; the job is stopped"));
                self.events.push_back(JobEvent::Stop { reason: StopReason::Error });
                // Launches made in the meantime reached no starter.
                self.events.push_back(JobEvent::StarterLost);
            }
        }
    }
}
