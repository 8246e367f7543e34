//! The end of a job on this node: requested, or detected.

use super::{CLEANUP_RETRY_NS, Closing, Job, State, Want};
use crate::daemon::agent::{Channel, Cleanup};
use crate::daemon::blocking::escaped;
use dc_model::cluster::node::FromNode;
use dc_model::wire::ToStarter;
use std::path::PathBuf;

impl<C: Channel> Job<C> {
    /// Handles dcsched's order to close the job.
    pub fn on_close(&mut self, remove: bool, now_ns: u64) {
        let is_new = self.closing.is_none();
        let closing = self.closing.get_or_insert(Closing {
            remove,
            idle_since_ns: None,
            is_forced: false,
            is_silent: false,
        });
        closing.is_silent = false;
        closing.remove |= remove;
        if is_new && let State::Serving { control } = &mut self.state {
            control.send(&ToStarter::Bye);
            self.look_idle(now_ns);
        }
    }

    pub(super) fn look_idle(&mut self, now_ns: u64) {
        let is_idle = self.running.is_empty();
        if let Some(closing) = &mut self.closing {
            closing.idle_since_ns = is_idle.then(|| closing.idle_since_ns.unwrap_or(now_ns));
        }
    }

    pub(super) fn clean_up(&mut self, by_force: bool, wants: &mut Vec<Want>) {
        self.state = State::Cleaning;
        self.wants.clear();
        let remove = self.closing.is_some_and(|closing| closing.remove);
        wants.push(Want::CleanUp(Cleanup { job_dir: self.job_dir.clone(), by_force, remove }));
    }

    /// Handles a finished cleanup: the starter's processes are killed, and the directory is removed if requested.
    pub fn on_cleaned_up(
        &mut self,
        cleaned: Result<Vec<PathBuf>, String>,
        did_remove: bool,
        ends: Vec<dc_model::wire::FromStarter>,
        now_ns: u64,
        wants: &mut Vec<Want>,
    ) {
        match cleaned {
            Ok(left) => {
                for path in left {
                    wants.push(Want::Log(format!("did not remove {}: dc did not create it", escaped(&path))));
                }
                self.running.clear();
                self.seen.clear();
                // The removal was requested in the meantime.
                if self.closing.is_some_and(|closing| closing.remove) && !did_remove {
                    return self.clean_up(false, wants);
                }
                self.state = State::Gone;
                match self.closing {
                    None => wants.push(Want::Leftovers(ends)),
                    Some(Closing { is_silent: true, .. }) => {}
                    Some(_) => wants.push(Want::Tell(FromNode::Closed {
                        job: self.uuid,
                        asked: true,
                        is_unused: false,
                    })),
                }
            }
            Err(why) => {
                wants.push(Want::Log(format!("cannot clean up after the job's starter: {why}")));
                self.state = State::CleanupFailed { again_ns: now_ns.saturating_add(CLEANUP_RETRY_NS) };
            }
        }
    }
}
