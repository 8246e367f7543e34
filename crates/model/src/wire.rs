//! The messages between dcrun and the starter over their socket, and their frames.
//!
//! A frame is a length (u32, of what follows), a kind (u8) and a body, as `encoding.rs` describes it. The first message each way
//! carries [`crate::PROTOCOL`]. A second socket carries only [`OutputFrame`]s, so that a slow reader of output
//! never delays a decision. Important reports are numbered ([`FromStarter::Numbered`]) and kept until they are
//! acknowledged.
//!
//! A serving starter (`dc-starter serve`) outlives its clients. Each connection starts with a
//! [`StarterConnectionKind`]. Output offsets count the bytes of all [`OutputFrame`]s since the starter started.

pub(crate) mod encoding;
mod fence;
pub(crate) mod fields;
mod frames;
mod from_starter;
mod output;
mod placement;
mod resources;
mod serve;
mod silence;
mod streams;
mod to_starter;

pub use fence::{MpiFence, MpiFenceId};
pub use frames::{FRAME_BYTES_MAX, FrameBuffer, write_frame};
pub use from_starter::{AttemptUsage, EndReport, FileFootprint, FromStarter, RankWork};
pub use output::{LINE_BYTES_MAX, OutputFrame};
pub use placement::StarterPlacement;
pub use resources::{EnforcedLimits, HostGpu, HostGpuDetails, LaunchResources, ScriptMemory, StarterHost};
pub use serve::{OutputPosition, StarterAttempt, StarterAttemptPhase, StarterConnectionKind, StarterState};
pub use silence::{
    NodeStacks, SharedStack, SilenceOrder, SilenceReport, StackProcess, StallOrder, WatchedRanks,
    WatchedState,
};
pub use streams::{InputContinuation, OutputSink, StreamPlan};
pub use to_starter::{
    AttemptLaunch, GangLaunch, KILL_IF_NOTHING_WRITTEN, OpenMpSetup, StarterHello, TaskOrder, ToStarter,
};

/// The most standard input that a rank requests at once, in bytes.
pub const INPUT_BYTES_MAX: u32 = 128 << 10;

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
