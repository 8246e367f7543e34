//! Simulated operators: they reboot nodes, stop the queue, hold single tasks and change throttles. None of that is an
//! excuse for lost work.

use crate::run::{ClusterSimulation, LEASE, SimEvent};
use crate::starter::SimStarter;
use crate::violation::ClusterViolation;
use dc_model::cluster::control::{QueueState, RebootMode, RebootOptions};
use dc_model::cluster::{Change, Hold};
use dc_model::job::Array;
use dcsched_core::cluster::{ClusterEvent, ControlEvent};

impl ClusterSimulation {
    pub fn give_random_order(&mut self) {
        let job = self.random.below(self.jobs.len() as u64) as usize;
        let (what, is_given) = match self.random.below(4) {
            0 => {
                let mode = [RebootMode::Move, RebootMode::Drain, RebootMode::WhenIdle]
                    [self.random.below(3) as usize];
                let options =
                    RebootOptions { mode, at_once: self.random.below(3) as u32, ..RebootOptions::default() };
                let nodes = self.node_indices.keys().copied().collect();
                return self.step(ClusterEvent::Control(ControlEvent::Reboot { nodes, options }));
            }
            1 => return self.set_queue_state(QueueState::Down),
            2 => {
                let tasks = Array::from_indices(vec![self.random.below(4) as u32]).ok();
                (
                    "tasks held",
                    self.change(job, Change { held: Some(Hold::ByUser), tasks, ..Change::default() }),
                )
            }
            _ => {
                let ranks_max = Some(self.random.below(4) as u32);
                ("throttles changed", self.change(job, Change { ranks_max, ..Change::default() }))
            }
        };
        if is_given {
            self.checker.count(what);
        }
    }

    fn set_queue_state(&mut self, state: QueueState) {
        self.step(ClusterEvent::Control(ControlEvent::SetQueueState { queue: 0, state }));
    }

    /// Starts the queue sooner or later.
    pub fn maybe_start_queue(&mut self) {
        if self.faults.operated > 0 && self.random.chance(200) {
            self.set_queue_state(QueueState::Up);
        }
    }

    /// Follows the scheduler's order to reboot.
    pub fn reboot(&mut self, at: usize) {
        let mut attempts = self.nodes[at].machine.starters.values().flat_map(SimStarter::started_attempts);
        let is_empty = attempts.all(|key| self.checker.attempts[&key].is_excused);
        self.checker.require(is_empty, ClusterViolation::RebootedWhileBusy(at));
        self.checker.count("nodes rebooted");
        for job in self.nodes[at].machine.starters.keys().copied().collect::<Vec<_>>() {
            self.with_starter(at, job, |_, cx| cx.directory.has_leftovers = true);
            self.remove_starter(at, job);
        }
        self.hang_up(at);
        let node = &mut self.nodes[at];
        (node.has_power, node.agent) = (false, None);
        if let Some(hooks) = &mut node.machine.hooks {
            hooks.on_power_off(self.queue.now);
        }
        self.schedule_within(4 * LEASE, SimEvent::PowerOn(at));
    }
}
