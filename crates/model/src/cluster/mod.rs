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

pub use cancelled::Cancelled;
pub use change::Change;
pub use client::{FromClient, ToClient};
pub use constraint::Constraint;
pub use data::{FromData, ToData};
pub use enrol::Enrol;
pub use node::{FromNode, ToNode};
pub(crate) use notes::{MailBits, Note};
pub use notes::{MailOn, NOTE_BYTES_MAX, Notes, is_mail_address};
pub use peer::{FromPeer, ToPeer};
pub use policy::{Licenses, PolicyChange, PolicyTexts, PolicyWants};
pub use position::Position;
pub use progress::{PROGRESS_RANKS_MAX, RankProgress};
pub use record::{ClusterRecord, StopNote, corrected};
pub use relay::{FromRelayed, ToRelayed};
pub use rows::{JobRow, NodeRow, NodeState, SubtaskRow};
pub use site::{LicenseRow, QosRow, ReservationRow, Site};
pub use standing::{Consumed, Inquiry, QueueRow, ShareRow};
pub use step::StepWants;
pub(crate) use ticket::Label;
pub use ticket::Ticket;
pub use waits::{After, Hold, Waits, WaitsError, When};
pub(crate) use waits::{Condition, WaitFlags};
pub(crate) use wants::Holds;
pub use wants::{AllocationWants, NodeWants, Wants};

/// A kind of message: its number, its name, and the longest body it may have, in bytes.
pub type Kind = (u8, &'static str, usize);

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
