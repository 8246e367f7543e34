//! Harness of the end-to-end tests: the built commands, a directory for each test, and processes with a deadline that
//! can be inspected while they run. The harness uses only what a user sees, and /proc.

pub mod cluster;
pub mod command;
pub mod events;
pub mod fake_clock;
pub mod fake_scheduler;
pub mod fixtures;
pub mod hosts;
pub mod http;
pub mod installation;
pub mod ledger;
pub mod memory_cgroup;
pub mod npy;
pub mod one_host_cluster;
pub mod rank_environment;
pub mod site;
pub mod slurm;
pub mod strace;
pub mod stream;
pub mod terminal;
pub mod test_dir;

pub use cluster::{ClusterSpec, FailoverCluster, LedgerJob, TestCluster};
pub use command::{FinishedCommand, RunningCommand, TestCommand};
pub use commands::{built_path, workspace_root};
pub use dc_test_support::{commands, process, random, wait};
pub use events::{EventFile, only_event};
pub use fake_clock::FakeWallClock;
pub use fixtures::{fixture, linked_fixture, mpi_fixture};
pub use installation::Installation;
pub use ledger::Ledger;
pub use memory_cgroup::MemoryCgroup;
pub use one_host_cluster::OneHostCluster;
pub use terminal::PtySession;
pub use test_dir::TestDir;
pub use wait::{DEADLINE, SLOWDOWN, until};
