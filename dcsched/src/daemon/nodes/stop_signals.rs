//! The last SIGSTOP or SIGCONT that users have sent to each job, and to single subtasks. Delivered signals are not
//! stored, so a new scheduler learns from the starters what is stopped.

use dc_model::wire::ToStarter;
use dc_model::{Attempt, JobId, SubtaskId};
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopSignal {
    Stop,
    Continue,
}

impl StopSignal {
    pub fn from_number(signal: u8) -> Option<Self> {
        match i32::from(signal) {
            nix::libc::SIGSTOP => Some(Self::Stop),
            nix::libc::SIGCONT => Some(Self::Continue),
            _ => None,
        }
    }

    /// The order that sends this signal to one subtask, or to all ranks of a starter.
    pub(super) fn to_message(self, only: Option<SubtaskId>) -> ToStarter {
        let signal = match self {
            Self::Stop => nix::libc::SIGSTOP,
            Self::Continue => nix::libc::SIGCONT,
        };
        ToStarter::Signal {
            signal: signal as u8,
            only,
            leaders_only: false,
            wants_checkpoint: false,
            number: 0,
        }
    }
}

#[derive(Default, Debug)]
struct JobStopSignals {
    to_all: Option<StopSignal>,
    /// The signals that came after `to_all`. Each holds for one attempt.
    to_subtasks: BTreeMap<SubtaskId, (Attempt, StopSignal)>,
}

#[derive(Default, Debug)]
pub struct StopSignals {
    jobs: BTreeMap<JobId, JobStopSignals>,
}

impl StopSignals {
    /// Notes a signal to one attempt, or to the whole job.
    pub fn on_sent(&mut self, job: JobId, only: Option<(SubtaskId, Attempt)>, signal: StopSignal) {
        let signals = self.jobs.entry(job).or_default();
        match only {
            Some((subtask, attempt)) => {
                signals.to_subtasks.insert(subtask, (attempt, signal));
            }
            None => {
                signals.to_all = Some(signal);
                signals.to_subtasks.clear();
            }
        }
    }

    /// Notes a SIGSTOP that a starter reports. Any signal that this scheduler has sent there is newer.
    pub fn on_reported_stop(&mut self, job: JobId, only: Option<(SubtaskId, Attempt)>) {
        let signals = self.jobs.entry(job).or_default();
        match only {
            None => {
                signals.to_all.get_or_insert(StopSignal::Stop);
            }
            Some((subtask, attempt)) if signals.to_all.is_none() => {
                signals.to_subtasks.entry(subtask).or_insert((attempt, StopSignal::Stop));
            }
            Some(_) => {}
        }
    }

    pub fn on_job_ended(&mut self, job: JobId) {
        self.jobs.remove(&job);
    }

    /// Whether the whole job is stopped, so that ranks which start later must be stopped too.
    pub fn is_job_stopped(&self, job: JobId) -> bool {
        self.last_to_all(job) == Some(StopSignal::Stop)
    }

    /// Whether a SIGSTOP holds for the job, or for any of its subtasks.
    pub(super) fn has_stopped_part(&self, job: JobId) -> bool {
        let Some(signals) = self.jobs.get(&job) else { return false };
        signals.to_all == Some(StopSignal::Stop)
            || signals.to_subtasks.values().any(|(_, signal)| *signal == StopSignal::Stop)
    }

    pub fn is_attempt_stopped(&self, job: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(signals) = self.jobs.get(&job) else { return false };
        match signals.to_subtasks.get(&subtask) {
            Some(&(signalled, signal)) if signalled == attempt => signal == StopSignal::Stop,
            _ => signals.to_all == Some(StopSignal::Stop),
        }
    }

    pub(super) fn signalled_jobs(&self) -> Vec<JobId> {
        self.jobs.keys().copied().collect()
    }

    pub(super) fn last_to_all(&self, job: JobId) -> Option<StopSignal> {
        self.jobs.get(&job)?.to_all
    }

    /// The signals to single attempts that came after the last one to the whole job.
    pub(super) fn last_to_attempts(&self, job: JobId) -> Vec<(SubtaskId, Attempt, StopSignal)> {
        let Some(signals) = self.jobs.get(&job) else { return Vec::new() };
        signals.to_subtasks.iter().map(|(&subtask, &(attempt, signal))| (subtask, attempt, signal)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: JobId = JobId(1);
    const TASK: SubtaskId = SubtaskId(4);

    #[test]
    fn a_signal_to_a_task_holds_for_one_attempt_and_until_the_next_signal_to_all() {
        let mut signals = StopSignals::default();
        signals.on_sent(JOB, Some((TASK, Attempt(1))), StopSignal::Stop);
        assert!(signals.is_attempt_stopped(JOB, TASK, Attempt(1)));
        assert!(!signals.is_attempt_stopped(JOB, TASK, Attempt(2)));
        assert!(!signals.is_job_stopped(JOB));
        signals.on_sent(JOB, None, StopSignal::Continue);
        assert!(!signals.is_attempt_stopped(JOB, TASK, Attempt(1)));
    }

    #[test]
    fn a_starters_report_does_not_undo_a_continue() {
        for only in [None, Some((TASK, Attempt(1)))] {
            let mut signals = StopSignals::default();
            signals.on_sent(JOB, only, StopSignal::Continue);
            signals.on_reported_stop(JOB, None);
            signals.on_reported_stop(JOB, Some((TASK, Attempt(1))));
            assert!(!signals.is_attempt_stopped(JOB, TASK, Attempt(1)));
        }
    }
}
