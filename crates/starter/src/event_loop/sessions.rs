//! Starts exec sessions, and carries out the orders about silent ranks, whose stacks such a session takes.

use super::Starter;
use crate::exec_session::SessionTarget;
use crate::silence::orders::{SilenceLine, start_saving_stacks, start_taking_stacks};
use crate::silence::running_attempts;
use dc_host::sweep::kill_tree;
use dc_model::wire::{FromStarter, NodeStacks, SilenceOrder, StallOrder, WatchedRanks};
use dc_model::{LaunchStage, SubtaskId};
use nix::libc::SIGKILL;
use std::io;
use std::os::unix::net::UnixStream;

impl Starter {
    pub(super) fn on_exec_session(&mut self, socket: &UnixStream, only: Option<SubtaskId>) {
        if let Err(error) = self.launch_exec_session_helper(socket, only) {
            self.control
                .send_notice(format!("cannot start a process for dcctl stacks, --overlap or --x11: {error}"));
        }
    }

    /// With `only`, the helper knows no other subtask.
    fn launch_exec_session_helper(&mut self, socket: &UnixStream, only: Option<SubtaskId>) -> io::Result<()> {
        let Some(job) = &self.job else { return Ok(()) };
        let mut target = SessionTarget::new(&self.table, self.gang.as_ref(), only);
        if let Some(launch) = target.sole_launch(&self.table) {
            target.variables = self.scripts.variables_of_run(launch, &mut self.control);
        }
        let count = target.processes.len().max(1) as u64;
        let group = target.resources.as_ref().and_then(|all| self.cgroups.for_exec_session(all, count));
        self.exec_sessions.launch_helper(socket, &target, group, job, &mut self.launcher)
    }

    pub(super) fn on_silence_order(&mut self, ranks: WatchedRanks, order: SilenceOrder) {
        let Some(job) = &self.job else { return };
        let Some(keys) = running_attempts(&self.table, self.gang.is_some()).remove(&ranks) else { return };
        match order {
            SilenceOrder::Say { text, is_detached } => {
                let line = SilenceLine { ranks, key: keys[0], text, is_detached };
                self.silence.say(line, job, &self.table, &mut self.control);
            }
            SilenceOrder::TakeStacks => {
                self.silence.on_stacks_wanted(ranks);
                if let Err(error) = self.take_stacks(ranks) {
                    let stacks =
                        NodeStacks { stacks: Vec::new(), error: format!("cannot take stacks: {error}") };
                    self.control.send(&FromStarter::Stacks { ranks, stacks });
                }
            }
            SilenceOrder::Stall(order) => {
                if let Err(error) = start_saving_stacks(ranks, order.clone(), job) {
                    self.kill_stalled(ranks, &order, &format!("the stacks are not saved: {error}"));
                }
            }
        }
    }

    fn take_stacks(&mut self, ranks: WatchedRanks) -> io::Result<()> {
        let (own_end, helpers_end) = UnixStream::pair()?;
        self.launch_exec_session_helper(&helpers_end, ranks.subtask)?;
        let Some(job) = &self.job else { return Ok(()) };
        start_taking_stacks(own_end, ranks, job)
    }

    /// Kills without a grace period: a program that hangs cannot save, and half a save is worse than none. The scheduler
    /// or dcrun then stops the other ranks of a gang, or the steps of a script.
    pub(super) fn kill_stalled(&mut self, ranks: WatchedRanks, order: &StallOrder, place: &str) {
        self.reap_exited_children();
        let Some(job) = &self.job else { return };
        let Some(keys) = running_attempts(&self.table, self.gang.is_some()).remove(&ranks) else { return };
        let (line, is_stalled) = self.silence.judge_stall(ranks, &keys, order, place, job, &self.table);
        let key = line.key;
        self.silence.say(line, job, &self.table, &mut self.control);
        if !is_stalled {
            return;
        }
        let processes = self.leftovers.finder(job, self.gang.as_ref()).processes(&self.table, key);
        if order.requeues {
            self.stop_with_signal(key, SIGKILL as u8);
        } else if let Some(entry) = self.table.get_mut(key) {
            entry.forced_failure = Some((LaunchStage::Stall, order.stall_s.cast_signed()));
        }
        for pid in processes {
            kill_tree(pid);
        }
    }
}
