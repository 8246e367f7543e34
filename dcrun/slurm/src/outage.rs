//! How long the Slurm commands wait for a scheduler that is down, and how they report it. Tools tell an outage from the
//! end of a job by these messages. Timeouts, messages and statuses match Slurm 22.05 with its controller stopped.

use dc_cli::CliError;
use dc_client::ClusterError;
use std::fmt;
use std::time::Duration;

/// How long a Slurm command retries one request while the scheduler is unreachable. The value is Slurm's.
pub(crate) const OUTAGE_TIMEOUT: Duration = Duration::from_secs(9);
/// The outage timeout of commands for which Slurm makes two requests, such as `squeue -j`.
pub(crate) const LONG_OUTAGE_TIMEOUT: Duration = OUTAGE_TIMEOUT.saturating_mul(2);

const UNKNOWN_OUTCOME_WARNING: &str =
    "the request was sent: check whether it took effect before repeating it";

/// A failure to get an answer from the scheduler: it is down, or it accepts connections but stays silent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SchedulerOutage {
    /// The scheduler accepts connections, but does not answer.
    is_silent: bool,
    /// The scheduler may have carried out the request.
    is_outcome_unknown: bool,
}

impl SchedulerOutage {
    /// The outage in which nothing listens at the scheduler's address.
    pub(crate) const DOWN: Self = Self { is_silent: false, is_outcome_unknown: false };

    /// Classifies a command's error as a scheduler outage. Returns `None` for any other error.
    pub(crate) fn from_error(failed: &CliError) -> Option<Self> {
        let error = as_cluster_error(failed)?;
        if !error.is_transient() {
            return None;
        }
        let is_outcome_unknown = matches!(error, ClusterError::OutcomeUnknown(_));
        Some(Self { is_silent: error.is_timeout(), is_outcome_unknown })
    }

    /// Returns scancel's exit status for this outage: the low byte of Slurm's error number.
    pub(crate) fn exit_status(self) -> u8 {
        if self.is_silent { 140 } else { 8 }
    }

    /// Returns dc's extra warning, printed after Slurm's message, if the request's outcome is unknown.
    pub(crate) fn unknown_outcome_warning(self) -> Option<&'static str> {
        self.is_outcome_unknown.then_some(UNKNOWN_OUTCOME_WARNING)
    }
}

impl fmt::Display for SchedulerOutage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.is_silent {
            true => "Socket timed out on send/recv operation",
            false => "Unable to contact slurm controller (connect failure)",
        })
    }
}

pub(crate) fn as_cluster_error(failed: &CliError) -> Option<&ClusterError> {
    let CliError::Other(error) = failed else { return None };
    match error.downcast_ref() {
        Some(dcrun_run::error::DcrunError::Cluster(error)) => Some(error),
        _ => error.downcast_ref(),
    }
}

/// Formats a failure, with Slurm's wording if it is an outage.
pub(crate) fn failure_message(failed: &CliError) -> String {
    let Some(outage) = SchedulerOutage::from_error(failed) else { return failed.to_string() };
    match outage.unknown_outcome_warning() {
        Some(caution) => format!("{outage}\n{caution}"),
        None => outage.to_string(),
    }
}
