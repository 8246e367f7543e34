//! The faults of a simulated run, their frequency, and injected bugs that the checker must find.

/// How often faults happen, per thousand opportunities.
#[derive(Clone, Copy, Debug)]
pub struct JobFaultRates {
    /// An attempt is killed by a signal.
    pub rank_killed: u32,
    /// An attempt exits with a status other than 0.
    pub rank_fails: u32,
    /// The starter is killed; drawn at each simulated event.
    pub starter_killed: u32,
    /// dcrun is killed; drawn at each simulated event.
    pub dcrun_killed: u32,
    /// The job is asked to stop; drawn at each simulated event.
    pub stopped: u32,
}

impl JobFaultRates {
    pub const NONE: Self =
        Self { rank_killed: 0, rank_fails: 0, starter_killed: 0, dcrun_killed: 0, stopped: 0 };

    /// Fault rates at which every kind of fault happens now and then.
    pub const ALL: Self =
        Self { rank_killed: 80, rank_fails: 40, starter_killed: 8, dcrun_killed: 12, stopped: 1 };
}

/// A bug injected around the core, which the checker must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InjectedJobBug {
    Nothing,
    /// The journal reports records as durable too early.
    EarlyAcknowledgement,
    /// Ranks survive their starter's death.
    NoDeathSignal,
    /// The end of any attempt is reported as that of the running one.
    LateEndAccepted,
    /// A crash loses a record that was synced.
    LostRecord,
    /// A rank is launched on another core than the core chose.
    WrongCore,
    /// A rank takes more memory than it requested.
    MoreMemory,
    /// Each rank of a gang restarts from its own newest checkpoint.
    MixedSet,
    /// A launch that must wait for another attempt's end does not wait.
    NoWaiting,
    /// The core sees twice the real memory, as if ranks freed theirs twice.
    MemoryTwice,
    /// A rank of a gang is left out of its launch.
    RankForgotten,
    /// Restarts use the newest checkpoint, whatever has failed from it.
    SuspectForgotten,
    /// The core allows more restarts than the job asked for.
    MoreRestarts,
    /// The end of an earlier run's merge is taken for that of the current one.
    StaleMerge,
    /// Failures of every kind are retried.
    AnyFailure,
}
