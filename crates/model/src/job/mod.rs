//! The job record: the only description of a job, written when it starts. The core's decisions, the starter's orders
//! and the displayed information derive from it. dc-spool writes it to a file.
//!
//! The record holds the table of subtasks, so a resume never partitions again, and a later release cannot change a job
//! that has started. On a resume only an edit of the domain changes the record.

mod abridged;
mod array;
mod binding;
mod blocks;
mod codec;
mod container;
mod dynamic_split;
mod hello;
mod identity;
mod inputs;
mod items;
mod memory;
mod node_options;
mod options;
mod record;
mod restart_files;
pub mod script;
mod section;
mod stdin;
mod streams;
mod subtasks;
mod text_fields;

pub use array::{Array, ArraySpecError};
pub use blocks::{BlockVersion, DomainBlocks};
pub use codec::{RecordDecodeDepth, SECTIONS};
pub use container::{CONTAINER_VARIABLE, ContainerMount, ContainerOptions, is_system_directory};
pub use dynamic_split::{
    BlockSplit, CellRun, CountedBlock, EXTRA_SUBTASKS_PER_REGION, RegionCells, TileGrid,
};
pub use hello::OPENMP_VARIABLES;
pub use identity::{ContentHash, FileIdentity};
pub use inputs::{GangLauncher, RunInputs};
pub use items::ItemOptions;
pub use node_options::{NodeMpiHint, NodeOptions, OutputOpenMode};
pub use options::{
    FailurePolicy, JobOptions, MergeKind, MergeTarget, RetryGrowth, TABLE_RESULT_BYTES_MAX, TimeLimitWarning,
};
pub use record::{DomainIdentity, DomainKind, JobRecord};
pub use restart_files::{
    CHECKPOINT_PLACEHOLDER, COMMAND_PLACEHOLDER, INPUT_PLACEHOLDER, RestartFileOptions, SaveMethod,
};
pub use stdin::StdinSource;
pub use streams::{OriginalStdin, OutputTarget, StdinOption, StreamOptions};
pub use subtasks::{JobSubtasks, SUBTASKS_MAX};
