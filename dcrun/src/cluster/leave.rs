//! The end of following: the rest of the output, the last words, what becomes of the local directory.

use super::follow::{Finish, Follower, Merging, Notice};
use crate::events::Event;
use crate::signals::Wish;
use dc_model::cluster::client::FromClient;
use dc_model::exit;
use dcsched_core::job::Phase;

/// How often the scheduler is asked which nodes live, after the job's end.
const ASK_NS: u64 = 1_000_000_000;

impl Follower {
    /// Writes the rest of the output and says the last words; gives the exit status.
    pub fn leave(mut self, finish: Finish) -> u8 {
        let status = match finish {
            Finish::Job(status) => status,
            Finish::Left(text, status) => {
                self.leave_home(exit::DC_ERROR);
                self.front.say(text);
                self.front.tell_end(status, true);
                self.connection.close();
                self.front.console.finish();
                return status;
            }
        };
        self.front.tell_status(status, self.replica_merges());
        let is_resumable = status != exit::OK && self.has_left_work();
        self.streams.job_ended();
        let (status, is_stuck) = match self.drain() {
            Some(signal) => (exit::SIGNAL_BASE.saturating_add(signal), true),
            None if self.has_missed && status == exit::OK => (exit::DC_ERROR, false),
            None => (self.front.outward_status(status), false),
        };
        let status = self.front.last_status(status);
        self.leave_home(status);
        self.front.tell_report();
        if is_resumable {
            self.front.say_if_not_quiet(format!("resume with: dcrun --resume {}", self.id));
        }
        self.front.event(|| Event::End {
            status,
            done: self.front.tally.done,
            failed: self.front.tally.failed,
            restarts: self.front.tally.restarts,
            kept: self.front.view.keep,
        });
        self.connection.close();
        if !is_stuck {
            self.front.console.finish();
        }
        status
    }

    /// Whether the scheduler keeps something of the job to go on from.
    fn has_left_work(&self) -> bool {
        let mut entries = self.front.job.durable().entries.iter();
        let has_work = self.has_checkpoints
            || entries.any(|entry| matches!(entry.phase, Phase::Computed | Phase::Merging));
        has_work && self.home.is_none() && !self.target.is_private && !self.front.record.is_short()
    }

    fn replica_merges(&self) -> bool {
        !self.front.record.options.merges.is_empty()
    }

    /// Waits until all output is written; gives the signal that cuts this short. Nodes are waited for as long
    /// as the scheduler says that they live.
    fn drain(&mut self) -> Option<u8> {
        self.connection.gives_up = true;
        self.front.pulse.stop();
        self.front.on_merge_ended();
        let mut ask_ns = self.front.now_ns() + ASK_NS;
        while !self.outputs_ended || self.merging == Merging::Under {
            let now_ns = self.front.now_ns();
            if now_ns >= ask_ns && self.is_connected() {
                ask_ns = now_ns + ASK_NS;
                let request = self.request();
                self.tell(FromClient::ListNodes { request });
            }
            self.on_wire();
            self.look_for_scheduler();
            self.flush_wire();
            if matches!(self.finish.take(), Some(Finish::Left(..))) && !self.is_connected() {
                self.connection.close();
                self.streams.blind();
            }
            let mut notices = Vec::new();
            self.mailbox.drain(&mut notices);
            for notice in notices {
                if matches!(notice, Notice::Console(_) | Notice::Streams(_) | Notice::Gathered(_)) {
                    self.on_notice(notice);
                }
            }
            while let Some(signal) = self.signals.next() {
                match self.front.on_signal(signal) {
                    Wish::Tell if self.has_told_waits => return Some(signal),
                    Wish::Tell | Wish::Pass(_) | Wish::SaveAndEnd => {}
                    Wish::Hold => crate::signals::stop_self(),
                    Wish::Interrupt | Wish::End(_) | Wish::KillNow => return Some(signal),
                }
            }
            if self.outputs_ended && self.merging != Merging::Under {
                break;
            }
            self.wait();
        }
        None
    }
}
