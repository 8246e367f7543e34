//! `dcrun --rerun`: runs again what has failed or is new. docs/design/rerun.md has the rules.
//!
//! dcrun, dcbatch and sbatch save their command lines (`recording.rs`). A rerun collects what the earlier job has done
//! (`done_rows.rs`), and executes the saved command again with a [`RerunOrder`] (`launch.rs`). That command reads today's
//! files, and leaves out the rows that are done (`kept_rows.rs`).

mod done_rows;
mod earlier_job;
mod environment;
mod error;
mod followers;
mod kept_rows;
mod launch;
mod order;
mod recording;
mod sweep;

pub(crate) use done_rows::write_partial_tables;
pub(crate) use earlier_job::{end_at_scheduler, renewed_waits};
pub(crate) use environment::leave_enclosing_job;
pub use error::RerunError;
pub(crate) use launch::rerun_job;
pub use order::RerunOrder;
pub use recording::{Recording, row_key};
pub(crate) use recording::{
    check_kept_results, check_not_replaced, check_resume, copied_files, rerun_command, save_renewed_sources,
};
pub(crate) use sweep::record_dcrun_job;
