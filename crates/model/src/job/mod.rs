//! The job record: the only description of a job, written when it starts. The core's decisions, the starter's orders
//! and the displayed information derive from it. dc-spool writes it to a file.

mod array;
mod binding;
mod blocks;
mod codec;
mod hello;
mod identity;
mod inputs;
mod items;
mod memory;
mod node_options;
mod options;
mod record;
mod section;
mod short;
mod source;
mod streams;
mod subtasks;

pub use array::{Array, ArrayError};
pub use blocks::{BlockVersion, Blocks};
pub use codec::{Lists, SECTIONS};
pub use hello::OPENMP;
pub use identity::{ContentHash, FileIdentity};
pub use inputs::{GangLauncher, RunInputs};
pub use items::Items;
pub(crate) use node_options::take_broadcast_dir;
pub use node_options::{NodeMpi, NodeOptions, OpenMode};
pub use options::{FailurePolicy, Growth, JobOptions, MergeKind, MergeTarget, Warning};
pub use record::{DomainIdentity, DomainKind, JobRecord};
pub use source::Source;
pub use streams::{Found, InputFrom, OutputTo, StreamOptions};
pub use subtasks::{SUBTASKS_MAX, Subtasks};
