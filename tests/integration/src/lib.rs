//! Harness of the end-to-end tests: the built commands, a directory for each test, and processes with a deadline that
//! can be inspected while they run. The harness uses only what a user sees, and /proc.

pub mod cluster;
pub mod events;
pub mod fake_scheduler;
pub mod fixtures;
pub mod hosts;
pub mod http;
pub mod installed;
pub mod ledger;
pub mod memory_group;
pub mod npy;
pub mod run;
pub mod scratch;
pub mod shown;
pub mod site;
pub mod slurm;
pub mod small;
pub mod strace;
pub mod stream;
pub mod terminal;
pub mod wrong_clock;

pub use cluster::{ClusterSpec, FailoverCluster, LedgerJob, TestCluster};
pub use commands::{built_path, workspace_root};
pub use dc_test_support::{commands, process, random, wait};
pub use events::{EventFile, only_event};
pub use fixtures::{fixture, linked_fixture, mpi_fixture};
pub use installed::Installation;
pub use ledger::Ledger;
pub use memory_group::MemoryCgroup;
pub use run::{FinishedCommand, RunningCommand, TestCommand};
pub use scratch::TestDir;
pub use small::OneHostCluster;
pub use terminal::PtySession;
pub use wait::{DEADLINE, until};
pub use wrong_clock::FakeWallClock;
