//! Messages between the processes of a cluster: dcd and dcsched ([`node`]), commands and dcsched
//! ([`client`]). Data between nodes and commands bypasses dcsched and goes to dcd directly ([`peer`]).
//!
//! A message is a kind (u8) and a body, little-endian, in a dc-link frame. The tables [`node::FROM_NODE`],
//! [`node::TO_NODE`], [`client::FROM_CLIENT`], [`client::TO_CLIENT`], [`peer::FROM_PEER`] and [`peer::TO_PEER`] list
//! the kinds each side may send, with their longest bodies. Both sides send [`crate::PROTOCOL_VERSIONS`] in dc-link's
//! greeting. `layouts.rs` defines the encoding of all bodies.

pub mod alarms;
pub mod books;
mod cancelled;
mod change;
pub mod client;
mod constraint;
pub mod cores;
pub mod cron;
pub mod data;
pub mod detail;
mod enrol;
pub mod files;
mod layouts;
pub mod members;
pub mod node;
mod notes;
pub mod peer;
mod policy;
mod position;
mod progress;
mod record;
pub mod relay;
mod rows;
mod site;
mod standing;
mod step;
mod ticket;
mod waits;
mod wants;

pub use cancelled::CancelOutcome;
pub use change::Change;
pub use client::{FromClient, ToClient};
pub use constraint::Constraint;
pub use data::{DataReply, DataRequest};
pub use enrol::EnrolRequest;
pub use node::{FromNode, ToNode};
pub use notes::{ANNOTATION_BYTES_MAX, JobAnnotations, MailEvents, is_mail_address};
pub(crate) use notes::{AnnotationText, MailEventsLayout};
pub use peer::{FromPeer, ToPeer};
pub use policy::{Licenses, PolicyChange, PolicyOptionTexts, PolicyRequest};
pub use position::SchedulerPosition;
pub use progress::{PROGRESS_RANKS_MAX, RankProgress};
pub use record::{ClusterRecord, StopNote, correct_for_axis_gap};
pub use relay::{RelayReply, RelayRequest};
pub use rows::{JobRow, NodeRow, NodeState, SubtaskRow};
pub use site::{LicenseRow, QosRow, ReservationRow, SiteStatus};
pub use standing::{AccountUsage, QueueRow, SchedulerQuery, ShareRow};
pub use step::StepRequest;
pub(crate) use ticket::LabelLayout;
pub use ticket::SchedulingInfo;
pub use waits::{After, DependencyParseError, Hold, Waits, When};
pub(crate) use waits::{DependencyKindLayout, WaitFlagsLayout};
pub(crate) use wants::OwnAllocationLayout;
pub use wants::{AllocationRequest, NodeRequest, ResourceRequest};

/// A kind of message: its number, its name, and the longest body it may have, in bytes.
pub type MessageKindSpec = (u8, &'static str, usize);

/// The longest submission that any scheduler takes, in bytes: a job record with its subtasks.
pub const SUBMIT_BYTES_MAX: usize = 256 << 20;

/// The longest name of a node, in bytes.
pub const NODE_NAME_BYTES_MAX: usize = 64;

#[cfg(test)]
mod data_tests;
#[cfg(test)]
mod filled_tests;
#[cfg(test)]
mod tests;

/// Variable set for daemons that another batch system may suspend on all nodes at once; their leases outlast the
/// suspension.
pub const SUSPENDABLE_VARIABLE: &str = "DC_SUSPENDABLE";
