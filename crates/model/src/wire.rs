//! The messages between dcrun and the starter over their socket, and their frames.
//!
//! A frame is a length (u32, of what follows), a kind (u8) and a body, little-endian. The first message each way
//! carries [`crate::PROTOCOL_VERSIONS`]. A second socket carries only [`OutputFrame`]s, so that a slow reader of output
//! never delays a decision. Important reports are numbered ([`FromStarter::Numbered`]) and kept until they are
//! acknowledged.
//!
//! A serving starter (`dc-starter serve`) outlives its clients. Each connection starts with a
//! [`StarterConnectionKind`]. Output offsets count the bytes of all [`OutputFrame`]s since the starter started.

mod fence;
mod frames;
mod from_starter;
mod layouts;
mod output;
mod place;
mod resources;
mod serve;
mod streams;
mod to_starter;

pub use fence::{Fence, FenceId};
pub use frames::{FRAME_BYTES_MAX, FrameBuffer, frame};
pub use from_starter::{FileFootprint, FromStarter, Usage};
pub(crate) use layouts::Wire;
pub use output::{LINE_BYTES_MAX, Output};
pub use place::Place;
pub use resources::{Enforced, Gpu, Host, Resources};
pub use serve::{Known, KnownPhase, Opening, OutputAt, StarterState};
pub use streams::{InputThen, Sink, StreamPlan};
pub use to_starter::{Gang, Hello, Launch, OpenMp, ToStarter};

/// The most standard input that a rank requests at once, in bytes.
pub const INPUT_BYTES_MAX: u32 = 128 << 10;

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
