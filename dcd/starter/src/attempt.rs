//! The state machine of an attempt: states, events, and the acts that follow. The table is in
//! docs/design/starter-states.md, and a test compares the two. Nothing here acts: the starter carries out the acts
//! returned.

use super::named_enum::named_enum;

named_enum! {
    State {
        /// The attempt waits for the end of another, whose lane and cores it takes over.
        Following = "following",
        /// As following, but its process exists already, held before its exec: it continues by itself.
        Held = "held",
        /// A helper thread is choosing the checkpoint to go on from.
        Picking = "picking",
        /// Its process is being created, or is about to exec.
        Launching = "launching",
        Running = "running",
        /// It was signalled; its grace period runs.
        Stopping = "stopping",
        /// SIGKILL was sent.
        Killing = "killing",
        /// Its process has ended by itself; processes that it started are left.
        Lingering = "lingering",
        /// It was signalled and its process has ended; others that it started are left.
        Leaving = "leaving",
        /// Its process has ended; a helper thread looks up its result or checkpoint.
        Looking = "looking",
        /// dcrun was told of its end.
        Over = "over",
    }
}

named_enum! {
    /// What happens to an attempt.
    Event {
        /// Its process was created ahead of time, and is held.
        Made = "made",
        /// Its held process could not run on the CPUs it was bound to, and is gone.
        Unmade = "unmade",
        /// The attempt it waited for has ended.
        Freed = "freed",
        /// Its checkpoint is chosen.
        Picked = "picked",
        Started = "started",
        /// It could not be launched.
        Refused = "refused",
        /// The process of its forerunner cannot take it over, and has to end first.
        Early = "early",
        /// Its process has finished it, and has taken over its follower.
        Passed = "passed",
        /// dcrun wants it stopped by a signal.
        Stop = "stop",
        Kill = "kill",
        /// Half of the grace period after its signal is over.
        HalfGraceOver = "half grace over",
        /// The grace period after its signal is over.
        GraceOver = "grace over",
        /// Its process has ended, and nothing that it started is left.
        Exited = "exited",
        /// Its process has ended, and something that it started is left.
        Left = "left",
        /// The processes it left behind do no work.
        Idle = "idle",
        /// The processes it left behind still work, but their grace period is over.
        Overdue = "overdue",
        /// Its result or checkpoint was looked up.
        Found = "found",
    }
}

named_enum! {
    /// What the starter has to do.
    Act {
        /// Pick the checkpoint to go on from.
        Pick = "pick",
        Launch = "launch",
        /// Check whether its exec succeeded.
        AwaitExec = "await exec",
        /// Tell dcrun that it runs.
        TellStarted = "tell started",
        /// Send the signal and SIGCONT to its processes; ask it for a checkpoint.
        Signal = "signal",
        /// Send SIGTERM too, where the first signal was SIGINT.
        Insist = "insist",
        StartGrace = "start grace",
        /// Send SIGKILL to its group.
        KillGroup = "kill group",
        /// Reap its process. The process group's number is not reused as long as the group has a member.
        Reap = "reap",
        /// Check the processes it left behind every second.
        Watch = "watch",
        /// Tell the user which processes it left behind.
        TellIdle = "tell idle",
        /// Tell the user which processes it left behind; the attempt has failed.
        TellOverdue = "tell overdue",
        /// Reap its process, if that is not done, and kill the processes it left behind.
        CleanUp = "clean up",
        /// Look up its result or checkpoint.
        LookUp = "look up",
        /// Kill its held process, so that it does not continue.
        Revoke = "revoke",
        /// Record that it never ran.
        NoteUnlaunched = "note unlaunched",
        /// Tell dcrun how it ended, and forget it.
        TellEnded = "tell ended",
    }
}

/// The next state and its acts. An event that a state does not expect (a late timer, a repeated message from
/// dcrun) changes nothing.
#[must_use]
pub fn next(state: State, event: Event) -> (State, &'static [Act]) {
    use Act as A;
    use Event as E;
    use State as S;
    match (state, event) {
        (S::Following, E::Freed) => (S::Picking, &[A::Pick]),
        (S::Following, E::Made) => (S::Held, &[]),
        (S::Held, E::Freed) => (S::Launching, &[A::AwaitExec]),
        // The caller has made sure that the held process has not continued.
        (S::Held, E::Stop | E::Kill) => (S::Over, &[A::Revoke, A::NoteUnlaunched, A::TellEnded]),
        (S::Held, E::Unmade) => (S::Following, &[]),
        (S::Launching, E::Unmade) => (S::Picking, &[A::Pick]),
        (S::Picking, E::Picked) => (S::Launching, &[A::Launch]),
        (S::Following | S::Picking, E::Stop | E::Kill) => (S::Over, &[A::NoteUnlaunched, A::TellEnded]),
        (S::Launching, E::Early) => (S::Following, &[]),
        (S::Running, E::Passed) => (S::Looking, &[A::CleanUp, A::LookUp]),
        (S::Launching, E::Started) => (S::Running, &[A::TellStarted]),
        (S::Held | S::Launching | S::Stopping | S::Killing, E::Refused) => (S::Over, &[A::TellEnded]),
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
        (S::Lingering, E::Idle) => (S::Looking, &[A::TellIdle, A::CleanUp, A::LookUp]),
        (S::Lingering, E::Overdue) => (S::Looking, &[A::TellOverdue, A::CleanUp, A::LookUp]),
        (S::Leaving, E::Stop) => (S::Leaving, &[A::Signal]),
        (S::Leaving, E::HalfGraceOver) => (S::Leaving, &[A::Insist]),
        (S::Lingering | S::Leaving, E::Kill | E::Exited) | (S::Leaving, E::GraceOver) => {
            (S::Looking, &[A::CleanUp, A::LookUp])
        }
        (S::Looking, E::Found) => (S::Over, &[A::TellEnded]),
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

impl State {
    /// Whether its lane and cores are still in use.
    #[must_use]
    pub fn holds_cores(self) -> bool {
        !matches!(self, Self::Looking | Self::Over)
    }

    /// Whether dc has signalled it.
    #[must_use]
    pub fn is_stopped_by_dc(self) -> bool {
        matches!(self, Self::Stopping | Self::Killing | Self::Leaving)
    }

    /// Whether its process has ended, and others that it started have not.
    #[must_use]
    pub fn is_left(self) -> bool {
        matches!(self, Self::Lingering | Self::Leaving)
    }
}

#[cfg(test)]
#[path = "attempt_tests.rs"]
mod tests;
