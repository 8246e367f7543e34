//! What a gang may write while it handles an event, and what it asks the event loop to do afterwards.

use super::fences::FenceContributions;
use crate::checkpoint::RestartCheckpoint;
use crate::control::socket::ControlSocket;
use crate::helper_events::PickedCheckpointSet;
use crate::job::StarterJob;
use crate::table::state_machine::AttemptEvent;
use crate::table::{AttemptKey, AttemptTable};
use crate::timers::StarterTimers;
use dc_host::launch::{LaunchedProcess, ProcessLauncher};
use dc_host::process::syscalls::ProcessTermination;
use dc_model::wire::AttemptUsage;

/// A gang's request to the event loop.
#[derive(Debug)]
pub enum GangAction {
    /// Pass this event to the attempt's state machine.
    Attempt(AttemptKey, AttemptEvent),
    /// Restart the attempts from these checkpoints, or from scratch if there are none.
    RestartFrom(Vec<(AttemptKey, RestartCheckpoint)>),
    /// Start each rank's kernel: all shims are connected, or none is needed.
    StartKernels,
    /// A shim has started the kernel of this slot.
    KernelStarted {
        slot: usize,
        launched: LaunchedProcess,
    },
    /// A shim has seen the process of this attempt end.
    KernelEnded {
        key: AttemptKey,
        end: ProcessTermination,
        usage: AttemptUsage,
    },
    /// Let the shim of this slot exit, unless the end of its kernel has left processes behind.
    ReleaseShim {
        slot: usize,
    },
    /// Hand the contributions of all nodes to the watcher of restart files.
    RestartFilesExchanged(Vec<u8>),
    ReapChildren,
}

#[derive(Debug)]
pub struct GangEffects<'a> {
    pub job: &'a StarterJob,
    pub table: &'a mut AttemptTable,
    pub control: &'a mut ControlSocket,
    pub timers: &'a mut StarterTimers,
    pub launcher: &'a mut ProcessLauncher,
    pub fences: &'a mut FenceContributions,
    /// The event loop performs these in order, as soon as the gang has returned.
    pub actions: Vec<GangAction>,
}

impl GangEffects<'_> {
    pub(super) fn choose_checkpoint_set(&mut self, set: Option<PickedCheckpointSet>) {
        let origins = match set {
            Some((_, origins)) => origins,
            None => Vec::new(),
        };
        self.actions.push(GangAction::RestartFrom(origins));
    }
}
