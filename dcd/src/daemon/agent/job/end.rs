//! The end of a job on this node: requested, or detected.

use super::{CLEANUP_RETRY_NS, JobCloseRequest, NodeJob, NodeJobAction, NodeJobState};
use crate::daemon::agent::{StarterChannel, StarterCleanup, orders};
use crate::daemon::job_setup::{STARTER_STAYS, escaped};
use dc_model::cluster::node::FromNode;
use dc_model::wire::{EndReport, FromStarter, ToStarter};
use dc_model::{Attempt, Outcome, SubtaskId};
use nix::errno::Errno;
use std::path::PathBuf;

const KILLED: Outcome = Outcome::Signalled(nix::libc::SIGKILL as u8);

impl<C: StarterChannel> NodeJob<C> {
    /// Handles dcsched's order to close the job.
    pub fn on_close(&mut self, remove: bool, now_ns: u64) {
        let is_new = self.closing.is_none();
        let closing = self.closing.get_or_insert(JobCloseRequest {
            remove,
            idle_since_ns: None,
            is_forced: false,
            is_silent: false,
        });
        closing.is_silent = false;
        closing.remove |= remove;
        if is_new && let NodeJobState::Serving { control } = &mut self.state {
            control.send(&ToStarter::Bye);
            self.update_idle_since(now_ns);
        }
    }

    /// Reports the end of an attempt that has got SIGKILL, and whose starter cannot report it.
    pub fn give_up_attempt(
        &mut self,
        attempt: (SubtaskId, Attempt),
        now_ns: u64,
        actions: &mut Vec<NodeJobAction>,
    ) {
        if self.running.remove(&attempt) {
            self.send_report(0, &orders::end_report(attempt, KILLED, true), actions);
            self.update_idle_since(now_ns);
        }
    }

    pub(super) fn update_idle_since(&mut self, now_ns: u64) {
        let is_idle = self.running.is_empty();
        if let Some(closing) = &mut self.closing {
            closing.idle_since_ns = is_idle.then(|| closing.idle_since_ns.unwrap_or(now_ns));
        }
    }

    pub(super) fn clean_up(&mut self, by_force: bool, actions: &mut Vec<NodeJobAction>) {
        self.state = NodeJobState::Cleaning;
        self.input_requests.clear();
        let remove = self.closing.is_some_and(|closing| closing.remove);
        actions.push(NodeJobAction::CleanUp(StarterCleanup {
            job_dir: self.job_dir.clone(),
            by_force,
            remove,
        }));
    }

    /// Adds the ends of the attempts that dcd has stopped itself, which dcsched would take for lost with their node.
    fn with_ends_of_killed(&self, mut ends: Vec<FromStarter>) -> Vec<FromStarter> {
        let mut killed = self.known.killed_for_unheard_stop();
        for end in &ends {
            if let FromStarter::Ended(EndReport { subtask, attempt, .. }) = *end {
                killed.remove(&(subtask, attempt));
            }
        }
        for attempt in killed {
            ends.push(orders::end_report(attempt, KILLED, true));
        }
        ends
    }

    /// Handles a finished cleanup: the starter's processes are killed, and the directory is removed if requested.
    pub fn on_cleaned_up(
        &mut self,
        cleaned: Result<Vec<PathBuf>, String>,
        did_remove: bool,
        ends: Vec<FromStarter>,
        now_ns: u64,
        actions: &mut Vec<NodeJobAction>,
    ) {
        match cleaned {
            Ok(left) => {
                for path in left {
                    actions.push(NodeJobAction::Log(format!(
                        "did not remove {}: dc did not create it",
                        escaped(&path)
                    )));
                }
                self.running.clear();
                self.progress_tracker.clear();
                // The removal was requested in the meantime.
                if self.closing.is_some_and(|closing| closing.remove) && !did_remove {
                    return self.clean_up(false, actions);
                }
                self.state = NodeJobState::Gone;
                match self.closing {
                    None => actions.push(NodeJobAction::Leftovers(self.with_ends_of_killed(ends))),
                    Some(JobCloseRequest { is_silent: true, .. }) => {
                        actions.push(NodeJobAction::ReportDirectory)
                    }
                    Some(_) => actions.push(NodeJobAction::SendToScheduler(FromNode::Closed {
                        job: self.uuid,
                        asked: true,
                        is_unused: false,
                    })),
                }
            }
            Err(why) => {
                if self.cleanup_failure.as_ref() != Some(&why) {
                    // Processes that hang in a frozen file system have SIGKILL pending, and will do nothing more.
                    if why.contains(Errno::ETIMEDOUT.desc()) || why.ends_with(STARTER_STAYS) {
                        for end in self.with_ends_of_killed(Vec::new()) {
                            self.send_report(0, &end, actions);
                        }
                    }
                    actions
                        .push(NodeJobAction::Log(format!("cannot clean up after the job's starter: {why}")));
                    actions.push(NodeJobAction::CheckDisks);
                    self.cleanup_failure = Some(why);
                }
                self.state =
                    NodeJobState::CleanupFailed { retry_at_ns: now_ns.saturating_add(CLEANUP_RETRY_NS) };
            }
        }
    }
}
