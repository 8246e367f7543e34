//! Slurm's job states and reasons.

use super::comma_list_items;
use dc_model::cluster::query::accounting::REQUEUED_STATE;
use dc_model::cluster::query::detail::{NEVER_SATISFIED_REASON, SUSPENDED_CAUSE};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SlurmJobState {
    pub long_name: &'static str,
    pub short_name: &'static str,
    /// The names of dc's job states that map to this Slurm state.
    dc_states: &'static [&'static str],
    /// The reason that Slurm reports for a job that ended in this state; `None` if the state is not final.
    end_reason: Option<&'static str>,
}

const fn define_job_state(
    long_name: &'static str,
    short_name: &'static str,
    dc_states: &'static [&'static str],
    end_reason: Option<&'static str>,
) -> SlurmJobState {
    SlurmJobState { long_name, short_name, dc_states, end_reason }
}

pub(crate) const PENDING: SlurmJobState = define_job_state("PENDING", "PD", &["waiting"], None);
pub(crate) const RUNNING: SlurmJobState = define_job_state("RUNNING", "R", &["running", "merging"], None);
pub(crate) const STOPPED: SlurmJobState = define_job_state("STOPPED", "ST", &["suspended"], None);
pub(crate) const SUSPENDED: SlurmJobState = define_job_state("SUSPENDED", "S", &[], None);
pub(crate) const COMPLETING: SlurmJobState = define_job_state("COMPLETING", "CG", &["stopping"], None);
pub(crate) const CANCELLED: SlurmJobState = define_job_state("CANCELLED", "CA", &["cancelled"], Some("None"));
pub(crate) const COMPLETED: SlurmJobState = define_job_state("COMPLETED", "CD", &["completed"], Some("None"));
pub(crate) const FAILED: SlurmJobState =
    define_job_state("FAILED", "F", &["failed"], Some("NonZeroExitCode"));
pub(crate) const TIMEOUT: SlurmJobState = define_job_state("TIMEOUT", "TO", &["timeout"], Some("TimeLimit"));
pub(crate) const OUT_OF_MEMORY: SlurmJobState =
    define_job_state("OUT_OF_MEMORY", "OOM", &["out-of-memory"], Some("OutOfMemory"));
pub(crate) const NODE_FAIL: SlurmJobState =
    define_job_state("NODE_FAIL", "NF", &["node-failed"], Some("NodeDown"));
pub(crate) const PREEMPTED: SlurmJobState = define_job_state("PREEMPTED", "PR", &["preempted"], Some("None"));
/// Only sacct has this state, for a run that is not the last.
pub(crate) const REQUEUED: SlurmJobState =
    define_job_state("REQUEUED", "RQ", &[REQUEUED_STATE], Some("None"));

/// All Slurm job states, including those that no dc job can have, because state filters accept them too.
const ALL_JOB_STATES: &[SlurmJobState] = &[
    PENDING,
    RUNNING,
    STOPPED,
    COMPLETING,
    CANCELLED,
    COMPLETED,
    FAILED,
    TIMEOUT,
    OUT_OF_MEMORY,
    NODE_FAIL,
    PREEMPTED,
    define_job_state("BOOT_FAIL", "BF", &[], None),
    define_job_state("CONFIGURING", "CF", &[], None),
    define_job_state("DEADLINE", "DL", &[], None),
    REQUEUED,
    define_job_state("REQUEUE_FED", "RF", &[], None),
    define_job_state("REQUEUE_HOLD", "RH", &[], None),
    define_job_state("RESIZING", "RS", &[], None),
    define_job_state("RESV_DEL_HOLD", "RD", &[], None),
    define_job_state("REVOKED", "RV", &[], None),
    define_job_state("SIGNALING", "SI", &[], None),
    define_job_state("SPECIAL_EXIT", "SE", &[], None),
    define_job_state("STAGE_OUT", "SO", &[], None),
    SUSPENDED,
];

impl SlurmJobState {
    /// Maps the name of a dc job state, and the cause of the job's end, to a Slurm state.
    pub(crate) fn from_dc_state(word: &str, cause: &str) -> Self {
        if word == "failed" && cause == NEVER_SATISFIED_REASON {
            return CANCELLED;
        }
        if word == "suspended" && cause == SUSPENDED_CAUSE {
            return SUSPENDED;
        }
        ALL_JOB_STATES.iter().copied().find(|state| state.dc_states.contains(&word)).unwrap_or(FAILED)
    }

    /// Parses a comma-separated state filter. The error is the unknown word.
    pub(crate) fn parse_filter(given: &str) -> Result<Vec<Self>, &str> {
        if comma_list_items(Some(given)).any(|word| word.eq_ignore_ascii_case("all")) {
            return Ok(ALL_JOB_STATES.to_vec());
        }
        let is = |state: &Self, word: &str| {
            [state.long_name, state.short_name].iter().any(|it| it.eq_ignore_ascii_case(word))
        };
        comma_list_items(Some(given))
            .map(|word| ALL_JOB_STATES.iter().copied().find(|state| is(state, word)).ok_or(word))
            .collect()
    }

    pub(crate) fn has_ended(self) -> bool {
        self.end_reason.is_some()
    }

    /// Returns the job's reason as a single word, since tools split lines at spaces.
    pub(crate) fn reason(self, cause: &str) -> &str {
        if ["", SUSPENDED_CAUSE].contains(&cause) { self.end_reason.unwrap_or("None") } else { cause }
    }

    /// Formats the exit code as `STATUS:SIGNAL`.
    pub(crate) fn format_exit_code(self, status: u8, signal: u8) -> String {
        match self {
            FAILED | REQUEUED if signal > 0 => format!("0:{signal}"),
            FAILED | REQUEUED => format!("{status}:0"),
            // An epilog may ask for the status.
            COMPLETING if status < dc_model::exit::TIME_LIMIT => format!("{status}:0"),
            OUT_OF_MEMORY => "0:125".to_owned(),
            _ => "0:0".to_owned(),
        }
    }
}
