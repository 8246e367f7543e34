//! What a command in a batch script learns from the scheduler about that script, and the steps that the script has
//! finished.

use crate::wire::fields::{Text, Texts};
use serde::{Deserialize, Serialize};

/// The longest [`DoneStep::details`], in bytes.
pub const DONE_STEP_DETAILS_BYTES_MAX: usize = 2 << 10;

/// A `dcrun --skip-if-done` that has succeeded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DoneStep {
    /// A hash of the program, its arguments and its directory.
    pub command: u64,
    /// One line that tells the step from others of the same command. Only dcrun reads it.
    #[serde(with = "Text::<DONE_STEP_DETAILS_BYTES_MAX>")]
    pub details: String,
}

/// The state of a script, or of a task of an array.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ScriptRunState {
    /// The details of the finished steps of the command that was asked for.
    #[serde(with = "Texts::<DONE_STEP_DETAILS_BYTES_MAX>")]
    pub done_steps: Vec<String>,
    /// The time until this run is ended by its time limit; `None` if it will not be.
    pub time_left_ns: Option<u64>,
    /// Whether this run has restart files, and is being stopped because a task of an srun step was killed or lost.
    pub is_restarting: bool,
}
