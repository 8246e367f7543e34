//! The starter: one process per job, parent of the ranks, owner of their pipes and process groups. It runs
//! one loop in one thread; work that may block (the spool) is done by helper threads. When dcrun's end of the
//! control socket closes, the starter kills everything it ever launched, and exits. A serving starter
//! (`serve`) lives until its lease ends instead.
//!
//! The modules lie in layers, which ARCHITECTURE.md names, and import each other in no circle.

mod attempt;
pub mod checkpoint;
mod checkpoint_files;
pub mod client;
pub mod container;
mod control;
mod entry;
mod event_loop;
pub mod exec_session;
mod footprint;
mod gang;
mod held_shells;
mod helper_events;
mod inside_slurm;
mod items;
mod job;
pub mod launch;
mod named_enum;
mod persistent_worker;
mod pmix;
mod proc_stat;
mod rank_io;
mod resources;
pub mod restart_files;
mod sample;
mod serve;
mod shim;
mod shm_files;
mod silence;
pub mod spawn;
pub mod stdio;
mod table;
mod timers;
pub mod transfer;
mod usage;
mod whole_file_lock;

pub use control::inherited_fds::{CONTROL_FD, OUTPUT_FD, PROGRESS_FD};
pub use entry::main;
pub use entry::serving::main as serve;
pub use gang::{STEP_FAILED_NOTICE, read_open_mpi_parameters};
pub use silence::orders::is_silence_notice;
pub use spawn::STARTER_ROLE_ARG;

/// Whether a notice is shown even with `-q`, because the job may exit with status 0 without having done its work.
#[must_use]
pub fn is_urgent_notice(notice: &str) -> bool {
    notice.starts_with(gang::SPAWN_FAILED_NOTICE)
        || notice.ends_with(attempt::leftovers::KILLED_PROCESSES_NOTICE)
        || notice.starts_with(dc_host::limits::OTHER_GROUP_NOTICE)
        || restart_files::is_urgent_notice(notice)
}

/// The starter's lease state machine and report log, exported for the cluster simulator.
pub mod rules {
    pub use super::serve::lease::{
        REPORT_RETENTION_LEASES, StarterLeaseAction, StarterLeaseEvent, StarterLeaseState, transition,
    };
    pub use crate::control::report_log::ReportLog;
}
