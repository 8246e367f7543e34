//! The options of an srun step that its run obeys.

use crate::signals::{CtrlCCounter, SignalAction};
use dc_model::cluster::StepRequest;
use std::sync::Arc;

#[derive(Clone, PartialEq, Debug)]
pub struct SrunStepOptions {
    pub request: Arc<StepRequest>,
    pub layout: std::sync::Arc<dc_model::cluster::StepLayout>,
    /// The value of `SLURM_JOB_ID`.
    pub job_id: u64,
    pub on_failure: TaskFailurePolicy,
    /// `--oom-kill-step`: the other tasks are killed when one has lacked memory.
    pub oom_kill_step: bool,
    /// `--wait`: the other tasks are killed this long after the first has ended.
    pub wait_ns: Option<u64>,
    /// `--immediate`: how long the step may wait for cores.
    pub immediate_ns: Option<u64>,
    pub is_quiet: bool,
    /// `--verbose`: the start and the successful end of each task are reported too.
    pub is_verbose: bool,
    pub on_ctrl_c: CtrlCPolicy,
    /// `--no-kill`: the tasks on other nodes outlive a lost one.
    pub no_kill: bool,
    pub x11: Option<crate::x11::X11Forwarding>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskFailurePolicy {
    Continue,
    /// `--kill-on-bad-exit`: a failed task terminates the step.
    Terminate,
}

/// What a single SIGINT does to a step. A second within a second always stops it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CtrlCPolicy {
    /// As in dcrun.
    PrintStatus,
    /// `--disable-status`: the tasks get the signal.
    Forward,
    /// `--quit-on-interrupt`.
    Stop,
}

impl CtrlCPolicy {
    pub(crate) fn action(
        self,
        presses: &mut CtrlCCounter,
        signal: u8,
        now_ns: u64,
        has_terminal: bool,
    ) -> SignalAction {
        let needs_two_presses = match self {
            Self::PrintStatus => has_terminal,
            Self::Forward => true,
            Self::Stop => false,
        };
        match presses.on_signal(signal, now_ns, needs_two_presses) {
            SignalAction::PrintStatus if self == Self::Forward => SignalAction::Forward(signal),
            action => action,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_srun_change_the_first_ctrl_c() {
        let press_twice = |policy: CtrlCPolicy| {
            let mut presses = CtrlCCounter::default();
            [0, 1].map(|now_ns| policy.action(&mut presses, 2, now_ns, true))
        };
        assert_eq!(
            press_twice(CtrlCPolicy::PrintStatus),
            [SignalAction::PrintStatus, SignalAction::Interrupt]
        );
        assert_eq!(press_twice(CtrlCPolicy::Forward), [SignalAction::Forward(2), SignalAction::Interrupt]);
        assert_eq!(press_twice(CtrlCPolicy::Stop), [SignalAction::Interrupt, SignalAction::KillNow]);
    }
}
