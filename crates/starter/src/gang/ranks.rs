//! What a gang knows of its ranks on this node, however they are launched.

use super::listener::GangListener;
use super::{GangAction, GangEffects};
use crate::table::state_machine::AttemptEvent;
use crate::table::{AttemptEntry, AttemptKey, AttemptTable, StreamKey};
use crate::timers::{GangDeadline, StarterTimer, StarterTimers};
use dc_model::Outcome;
use dc_model::wire::{FromStarter, GangLaunch, MpiFenceId};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum GangStage {
    /// The gang's checkpoint set is being picked.
    Picking,
    Assembling,
    /// The gang is complete, and its ranks have been launched.
    Running,
    /// No rank is running, and none will be started.
    Over,
}

#[derive(Default, Debug)]
pub(super) struct GangRankSlot {
    /// The attempts of the rank's subtasks; the first one owns the process.
    pub keys: Vec<AttemptKey>,
    pub shim: Option<usize>,
    /// When the launch of the rank's kernel began.
    pub started_at: Option<Instant>,
    pub streams: [Option<StreamKey>; 2],
    /// The file that lists the rank's subtasks, kept open while it runs.
    pub subtask_list: Option<OwnedFd>,
    /// The rank's standard output and error, while it may get spawned processes.
    pub output: Option<[OwnedFd; 2]>,
    /// The rank's outcome, if it is killed because a spawn failed.
    pub forced_outcome: Option<Outcome>,
    /// The rank's kernel has ended, or will never start.
    pub is_over: bool,
}

impl GangRankSlot {
    /// The attempt that owns the rank's process.
    pub fn lead_key(&self) -> Option<AttemptKey> {
        self.keys.first().copied()
    }

    pub fn lead<'a>(&self, table: &'a AttemptTable) -> Option<&'a AttemptEntry> {
        table.get(self.lead_key()?)
    }
}

#[derive(Debug)]
pub(super) struct GangRanks {
    pub spec: GangLaunch,
    /// Number of this gang: timers of earlier gangs are ignored.
    pub serial: u64,
    pub stage: GangStage,
    pub slots: Vec<GangRankSlot>,
    /// For each rank, the index of the program it runs.
    pub programs: Vec<u32>,
    pub listener: GangListener,
    /// The directory for MPI's temporary files.
    pub directory: Option<PathBuf>,
    /// Ranks that have ended with status 0, and so have removed their shared memory.
    pub succeeded: usize,
}

impl GangRanks {
    /// The slot of the rank that has this attempt.
    pub fn slot_with(&self, key: AttemptKey) -> Option<usize> {
        self.slots.iter().position(|slot| slot.keys.contains(&key))
    }

    /// The slot of the rank whose process this attempt owns.
    pub fn slot_led_by(&self, key: AttemptKey) -> Option<usize> {
        self.slots.iter().position(|slot| slot.lead_key() == Some(key))
    }

    pub fn slot_of_connection(&self, connection: usize) -> Option<usize> {
        self.slots.iter().position(|slot| slot.shim == Some(connection))
    }

    pub fn connected_shims(&self) -> usize {
        self.slots.iter().filter(|slot| slot.shim.is_some()).count()
    }

    pub fn are_all_over(&self) -> bool {
        self.slots.iter().all(|slot| slot.is_over)
    }

    pub fn set_deadline(&self, delay: Duration, deadline: GangDeadline, timers: &mut StarterTimers) {
        timers.set(Instant::now() + delay, StarterTimer::Gang(self.serial, deadline));
    }

    /// Has the kernels started, unless the gang was stopped while it assembled.
    pub fn on_assembled(&mut self, effects: &mut GangEffects<'_>) {
        if self.stage == GangStage::Assembling {
            self.stage = GangStage::Running;
            effects.actions.push(GangAction::StartKernels);
        }
    }

    pub fn kill_all(&self, effects: &mut GangEffects<'_>) {
        for slot in self.slots.iter().filter(|slot| !slot.is_over) {
            for key in &slot.keys {
                effects.actions.push(GangAction::Attempt(*key, AttemptEvent::Kill));
            }
        }
    }

    /// Sends or resends this node's contribution to a fence that has no answer yet.
    pub fn send_fence_contribution(&self, id: MpiFenceId, effects: &mut GangEffects<'_>) {
        let Some((part, wait)) = effects.fences.on_deadline(id) else { return };
        if let Some(part) = part {
            effects.control.send(&FromStarter::Fence(part));
        }
        self.set_deadline(wait, GangDeadline::FenceRetry(id), effects.timers);
    }
}
