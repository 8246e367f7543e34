//! The state machine of an attempt: states, events and resulting actions. The starter carries out the actions. The
//! transition table is in docs/design/starter-states.md, and a test compares the two.

use crate::named_enum::named_enum;

named_enum! {
    AttemptState {
        /// The attempt waits for its predecessor to end, and then takes over its rank slot and cores.
        Following = "following",
        /// Like `Following`, but the process is prelaunched: it is held before exec and resumes by itself.
        Held = "held",
        /// A helper thread is choosing the checkpoint to restart from.
        Picking = "picking",
        /// The process is being created, or is about to exec.
        Launching = "launching",
        Running = "running",
        /// The attempt was signalled, and its grace period is running.
        Stopping = "stopping",
        /// SIGKILL was sent.
        Killing = "killing",
        /// The main process exited by itself; processes that it started are still running.
        Lingering = "lingering",
        /// The main process ended after a signal; processes that it started are still running.
        Leaving = "leaving",
        /// The process has ended; a helper thread looks up the result or checkpoint.
        Looking = "looking",
        /// The attempt's end was reported to dcrun.
        Over = "over",
    }
}

named_enum! {
    /// Input of the attempt state machine.
    AttemptEvent {
        /// The process was prelaunched and is held before exec.
        Made = "made",
        /// The prelaunched process could not run on the CPUs it was bound to, and is gone.
        Unmade = "unmade",
        /// The predecessor has ended.
        Freed = "freed",
        /// The checkpoint to restart from is chosen.
        Picked = "picked",
        Started = "started",
        /// The launch failed.
        Refused = "refused",
        /// The predecessor's process cannot take over this attempt, and has to end first.
        Early = "early",
        /// A persistent worker has finished this attempt and taken over its successor.
        Passed = "passed",
        /// dcrun asks to stop the attempt with a signal.
        Stop = "stop",
        Kill = "kill",
        /// Half of the grace period after the stop signal has passed.
        HalfGraceOver = "half grace over",
        /// The grace period after the stop signal has passed.
        GraceOver = "grace over",
        /// The process has ended, and left no other processes behind.
        Exited = "exited",
        /// The process has ended, and left other processes behind.
        Left = "left",
        /// The leftover processes are idle.
        Idle = "idle",
        /// The leftover processes are still busy, but their grace period has passed.
        Overdue = "overdue",
        /// The lookup of the result or checkpoint is complete.
        Found = "found",
    }
}

named_enum! {
    /// Output of the attempt state machine, which the starter carries out.
    AttemptAction {
        /// Choose the checkpoint to restart from.
        Pick = "pick",
        Launch = "launch",
        /// Check whether the exec succeeded.
        AwaitExec = "await exec",
        /// Report to dcrun that the attempt is running.
        ReportStarted = "tell started",
        /// Send the stop signal and SIGCONT to the attempt's processes, and request a checkpoint.
        Signal = "signal",
        /// Send SIGTERM too, where the first signal was SIGINT.
        Insist = "insist",
        StartGrace = "start grace",
        /// Send SIGKILL to the attempt's process group.
        KillGroup = "kill group",
        /// Reap the main process. The process group ID is not reused as long as the group has a member.
        Reap = "reap",
        /// Check the leftover processes every second.
        Watch = "watch",
        /// List the idle leftover processes for the user.
        ReportIdle = "tell idle",
        /// List the busy leftover processes for the user, and fail the attempt.
        ReportOverdue = "tell overdue",
        /// Reap the main process if necessary, and kill the leftover processes.
        CleanUp = "clean up",
        /// Look up the attempt's result or checkpoint.
        LookUp = "look up",
        /// Kill the prelaunched process, so that it does not exec.
        Revoke = "revoke",
        /// Record that the attempt never ran.
        RecordUnlaunched = "note unlaunched",
        /// Report the attempt's end to dcrun, and remove it from the table.
        ReportEnded = "tell ended",
    }
}

/// Returns the next state and the actions to take. An unexpected event (a late timer, a repeated message from dcrun)
/// changes nothing.
#[must_use]
pub fn transition(state: AttemptState, event: AttemptEvent) -> (AttemptState, &'static [AttemptAction]) {
    use AttemptAction as A;
    use AttemptEvent as E;
    use AttemptState as S;
    match (state, event) {
        (S::Following, E::Freed) => (S::Picking, &[A::Pick]),
        (S::Following, E::Made) => (S::Held, &[]),
        (S::Held, E::Freed) => (S::Launching, &[A::AwaitExec]),
        // The caller has made sure that the held process has not continued.
        (S::Held, E::Stop | E::Kill) => (S::Over, &[A::Revoke, A::RecordUnlaunched, A::ReportEnded]),
        (S::Held, E::Unmade) => (S::Following, &[]),
        (S::Launching, E::Unmade) => (S::Picking, &[A::Pick]),
        (S::Picking, E::Picked) => (S::Launching, &[A::Launch]),
        (S::Following | S::Picking, E::Stop | E::Kill) => (S::Over, &[A::RecordUnlaunched, A::ReportEnded]),
        (S::Launching, E::Early) => (S::Following, &[]),
        (S::Running, E::Passed) => (S::Looking, &[A::CleanUp, A::LookUp]),
        (S::Launching, E::Started) => (S::Running, &[A::ReportStarted]),
        (S::Held | S::Launching | S::Stopping | S::Killing, E::Refused) => (S::Over, &[A::ReportEnded]),
        (S::Launching | S::Running, E::Stop) => (S::Stopping, &[A::Signal, A::StartGrace]),
        // A further signal does not restart the grace period.
        (S::Stopping, E::Stop) => (S::Stopping, &[A::Signal]),
        (S::Launching | S::Running | S::Stopping, E::Kill) => (S::Killing, &[A::KillGroup]),
        (S::Stopping, E::HalfGraceOver) => (S::Stopping, &[A::Insist]),
        (S::Stopping, E::GraceOver) => (S::Killing, &[A::KillGroup]),
        // The group is killed before its leader is reaped: until then the group's number cannot be reused.
        (S::Held | S::Launching | S::Running | S::Stopping | S::Killing, E::Exited) => {
            (S::Looking, &[A::KillGroup, A::CleanUp, A::LookUp])
        }
        (S::Launching | S::Running, E::Left) => (S::Lingering, &[A::Reap, A::Watch]),
        (S::Stopping, E::Left) => (S::Leaving, &[A::Reap]),
        (S::Lingering, E::Stop) => (S::Leaving, &[A::Signal, A::StartGrace]),
        (S::Lingering, E::Idle) => (S::Looking, &[A::ReportIdle, A::CleanUp, A::LookUp]),
        (S::Lingering, E::Overdue) => (S::Looking, &[A::ReportOverdue, A::CleanUp, A::LookUp]),
        (S::Leaving, E::Stop) => (S::Leaving, &[A::Signal]),
        (S::Leaving, E::HalfGraceOver) => (S::Leaving, &[A::Insist]),
        (S::Lingering | S::Leaving, E::Kill | E::Exited) | (S::Leaving, E::GraceOver) => {
            (S::Looking, &[A::CleanUp, A::LookUp])
        }
        (S::Looking, E::Found) => (S::Over, &[A::ReportEnded]),
        (S::Lingering, E::GraceOver)
        | (S::Lingering | S::Leaving, E::Picked | E::Started | E::Refused | E::Found)
        | (S::Following, E::Picked)
        | (S::Following | S::Picking, E::Started | E::Refused | E::GraceOver | E::Exited | E::Found)
        | (S::Held, E::Picked | E::Started | E::GraceOver | E::Found)
        | (S::Launching, E::Picked | E::GraceOver | E::Found)
        | (S::Running, E::Picked | E::Started | E::Refused | E::GraceOver | E::Found)
        | (S::Stopping, E::Picked | E::Started | E::Found)
        | (S::Killing, E::Picked | E::Started | E::Stop | E::Kill | E::GraceOver | E::Found)
        | (S::Looking, E::Picked | E::Started | E::Refused | E::Stop | E::Kill | E::GraceOver | E::Exited)
        | (S::Over, _)
        | (_, E::Early | E::Passed)
        | (_, E::Freed | E::Made | E::Unmade | E::HalfGraceOver | E::Left | E::Idle | E::Overdue) => {
            (state, &[])
        }
    }
}

impl AttemptState {
    /// Whether the attempt still occupies its rank slot and cores.
    #[must_use]
    pub fn holds_cores(self) -> bool {
        !matches!(self, Self::Looking | Self::Over)
    }

    /// Whether dc has signalled the attempt.
    #[must_use]
    pub fn is_stopped_by_dc(self) -> bool {
        matches!(self, Self::Stopping | Self::Killing | Self::Leaving)
    }

    /// Whether the main process has ended while processes that it started still run.
    #[must_use]
    pub fn has_leftovers(self) -> bool {
        matches!(self, Self::Lingering | Self::Leaving)
    }
}

#[cfg(test)]
#[path = "state_machine_tests.rs"]
mod tests;
