//! Slurm's job states and reasons.

use super::items;
use dc_model::cluster::detail::NEVER_SATISFIED;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct State {
    pub long: &'static str,
    pub short: &'static str,
    /// The names of dc's job states that map to this Slurm state.
    words: &'static [&'static str],
    /// The reason that Slurm reports for a job that ended in this state; `None` if the state is not final.
    end: Option<&'static str>,
}

const fn state(
    long: &'static str,
    short: &'static str,
    words: &'static [&'static str],
    end: Option<&'static str>,
) -> State {
    State { long, short, words, end }
}

pub const PENDING: State = state("PENDING", "PD", &["waiting"], None);
pub const RUNNING: State = state("RUNNING", "R", &["running", "merging"], None);
pub const STOPPED: State = state("STOPPED", "ST", &["suspended"], None);
pub const COMPLETING: State = state("COMPLETING", "CG", &["stopping"], None);
pub const CANCELLED: State = state("CANCELLED", "CA", &["cancelled"], Some("None"));
pub const COMPLETED: State = state("COMPLETED", "CD", &["completed"], Some("None"));
pub const FAILED: State = state("FAILED", "F", &["failed"], Some("NonZeroExitCode"));
pub const TIMEOUT: State = state("TIMEOUT", "TO", &["timeout"], Some("TimeLimit"));
pub const OUT_OF_MEMORY: State = state("OUT_OF_MEMORY", "OOM", &["out-of-memory"], Some("OutOfMemory"));

/// All Slurm job states. Filters also accept those that no dc job can have.
const ALL: &[State] = &[
    PENDING,
    RUNNING,
    STOPPED,
    COMPLETING,
    CANCELLED,
    COMPLETED,
    FAILED,
    TIMEOUT,
    OUT_OF_MEMORY,
    state("NODE_FAIL", "NF", &["node-failed"], Some("NodeDown")),
    state("PREEMPTED", "PR", &["preempted"], Some("None")),
    state("BOOT_FAIL", "BF", &[], None),
    state("CONFIGURING", "CF", &[], None),
    state("DEADLINE", "DL", &[], None),
    state("REQUEUED", "RQ", &[], None),
    state("REQUEUE_FED", "RF", &[], None),
    state("REQUEUE_HOLD", "RH", &[], None),
    state("RESIZING", "RS", &[], None),
    state("RESV_DEL_HOLD", "RD", &[], None),
    state("REVOKED", "RV", &[], None),
    state("SIGNALING", "SI", &[], None),
    state("SPECIAL_EXIT", "SE", &[], None),
    state("STAGE_OUT", "SO", &[], None),
    state("SUSPENDED", "S", &[], None),
];

impl State {
    /// Maps the name of a dc job state, and the cause of the job's end, to a Slurm state.
    pub fn of(word: &str, cause: &str) -> Self {
        if word == "failed" && cause == NEVER_SATISFIED {
            return CANCELLED;
        }
        ALL.iter().copied().find(|state| state.words.contains(&word)).unwrap_or(FAILED)
    }

    /// Parses a comma-separated state filter. The error is the unknown word.
    pub fn list(given: &str) -> Result<Vec<Self>, &str> {
        if items(Some(given)).any(|word| word.eq_ignore_ascii_case("all")) {
            return Ok(ALL.to_vec());
        }
        let is = |state: &Self, word: &str| {
            [state.long, state.short].iter().any(|it| it.eq_ignore_ascii_case(word))
        };
        items(Some(given)).map(|word| ALL.iter().copied().find(|state| is(state, word)).ok_or(word)).collect()
    }

    pub fn has_ended(self) -> bool {
        self.end.is_some()
    }

    /// Returns the job's reason as a single word, since tools split lines at spaces.
    pub fn reason(self, cause: &str) -> &str {
        if cause.is_empty() { self.end.unwrap_or("None") } else { cause }
    }

    /// Formats the exit code as `STATUS:SIGNAL`.
    pub fn exit_code(self, status: u8, signal: u8) -> String {
        match self {
            FAILED if signal > 0 => format!("0:{signal}"),
            FAILED => format!("{status}:0"),
            OUT_OF_MEMORY => "0:125".to_owned(),
            _ => "0:0".to_owned(),
        }
    }
}
