//! Parses the environment of a rank; dc-kernel(7) lists the variables.

use dc_domain::{CellInterpretation, DomainSelection, HaloSpec};
use dc_model::{Attempt, GridBlock, JobUuid, Rank, SubtaskId};
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;
use thiserror::Error;

/// The spool directory of a standalone kernel when `DC_SPOOL` is not set.
pub const DEFAULT_STANDALONE_SPOOL: &str = "./dc-spool";

/// An environment variable of the kernel that cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum KernelEnvError {
    /// The variable's value is invalid.
    #[error("{name}={value:?}: not {expected}")]
    Malformed {
        name: &'static str,
        /// The value, escaped for display.
        value: String,
        expected: &'static str,
    },
    /// The variable is missing, though other variables of a job are set.
    #[error(
        "{0} is not set though DC_JOB_UUID is: pass dc's variables on to the kernel all together, or none"
    )]
    Missing(&'static str),
}

/// The kernel's `DC_` environment variables, parsed and validated.
#[derive(Clone, PartialEq, Debug)]
pub struct KernelEnv {
    /// The job; `None` for a standalone kernel.
    pub job: Option<JobUuid>,
    pub spool: PathBuf,
    /// The subtask; 0 by default for a standalone kernel.
    pub subtask: SubtaskId,
    /// The attempt; always set if there is a job.
    pub attempt: Option<Attempt>,
    pub rank: Rank,
    pub cells: Option<u64>,
    pub block: Option<GridBlock>,
    pub halo: Option<HaloSpec>,
    /// Columns and rows of the grid.
    pub grid: Option<(u32, u32)>,
    pub domain: Option<PathBuf>,
    /// How the domain's values are interpreted.
    pub domain_meaning: CellInterpretation,
    /// Which part of the domain file is the domain.
    pub domain_selection: DomainSelection,
    /// Whether results are merged into a grid.
    pub merges_grid: bool,
    /// The file that lists this rank's subtasks, if it has several.
    pub subtask_file: Option<PathBuf>,
    /// The checkpoint to resume from.
    pub restart_from: Option<PathBuf>,
    pub restart_from_older: Option<PathBuf>,
    pub progress_file: Option<PathBuf>,
    pub oom_kills_file: Option<PathBuf>,
    /// The interval between checkpoints that the user chose.
    pub checkpoint_interval: Option<Duration>,
    /// The percentage of the time that checkpoints may take.
    pub checkpoint_budget_percent: Option<f64>,
    /// Whether the user has chosen the shape of the blocks.
    pub has_tiles: bool,
    pub rebalances: bool,
    /// The directories of `--start-from` and `--save-state`.
    pub start_from: Option<PathBuf>,
    pub save_state: Option<PathBuf>,
    pub state_id: Option<Vec<u8>>,
    /// Where snapshots are kept if the nodes do not share the spool.
    pub array_directory: Option<PathBuf>,
}

impl KernelEnv {
    #[must_use]
    pub fn is_in_chain(&self) -> bool {
        self.start_from.is_some() || self.save_state.is_some()
    }

    #[must_use]
    pub fn array_directory(&self) -> PathBuf {
        self.array_directory.clone().unwrap_or_else(|| self.spool.join(crate::layout::ARRAY_DIR))
    }

    /// Reads the kernel's `DC_` environment variables through `get`. An empty variable counts as not set.
    ///
    /// # Errors
    /// The first variable that is malformed, or missing beside `DC_JOB_UUID`.
    pub fn read(get: impl Fn(&'static str) -> Option<OsString>) -> Result<Self, KernelEnvError> {
        let get = |name| get(name).filter(|value| !value.is_empty());
        let path = |name| get(name).map(PathBuf::from);
        let job = parse(&get, "DC_JOB_UUID", "a uuid", JobUuid::parse)?;
        let subtask = parse(&get, "DC_SUBTASK", "a subtask's number", parse_u32)?.map(SubtaskId);
        let attempt = parse(&get, "DC_ATTEMPT", "an attempt's number from 1 on", |text| {
            parse_u32(text).filter(|n| *n > 0).map(Attempt)
        })?;
        let spool = path("DC_SPOOL");
        if job.is_some() {
            let needed = [
                ("DC_SPOOL", spool.is_some()),
                ("DC_SUBTASK", subtask.is_some()),
                ("DC_ATTEMPT", attempt.is_some()),
            ];
            if let Some((name, _)) = needed.into_iter().find(|(_, there)| !there) {
                return Err(KernelEnvError::Missing(name));
            }
        }
        Ok(Self {
            job,
            spool: spool.unwrap_or_else(|| DEFAULT_STANDALONE_SPOOL.into()),
            subtask: subtask.unwrap_or_default(),
            attempt,
            rank: Rank(parse(&get, "DC_RANK", "a rank's number", parse_u32)?.unwrap_or_default()),
            cells: parse(&get, "DC_CELLS", "a number of cells", parse_digits)?,
            block: parse(&get, "DC_BLOCK", "\"X0 Y0 X1 Y1\"", block)?,
            halo: parse(&get, "DC_HALO", "\"WIDTH [x|y|xy]\"", HaloSpec::parse)?,
            grid: parse(&get, "DC_GRID", "\"NX NY\"", |text| {
                parse_u32_array::<2>(text).filter(|n| !n.contains(&0)).map(|[nx, ny]| (nx, ny))
            })?,
            domain: path("DC_DOMAIN"),
            domain_meaning: parse(&get, "DC_DOMAIN_KIND", "mask or weights", |text| match text {
                "mask" => Some(CellInterpretation::Mask),
                "weights" => Some(CellInterpretation::Weights),
                _ => None,
            })?
            .unwrap_or_default(),
            domain_selection: parse(&get, "DC_DOMAIN_SELECTION", "VARIABLE:CONDITION", |text| {
                DomainSelection::parse(text).ok()
            })?
            .unwrap_or_default(),
            merges_grid: get("DC_MERGE").is_some_and(|merge| merge == "grid"),
            subtask_file: path("DC_SUBTASK_FILE"),
            restart_from: path("DC_RESTART_FROM"),
            restart_from_older: path("DC_RESTART_FROM_OLDER"),
            progress_file: path("DC_PROGRESS"),
            oom_kills_file: path(dc_sys::oom::OOM_KILLS_VARIABLE),
            has_tiles: get("DC_HAS_TILES").is_some(),
            rebalances: get("DC_REBALANCE").is_some(),
            start_from: path("DC_START_FROM"),
            save_state: path("DC_SAVE_STATE"),
            state_id: get("DC_STATE_ID").map(|id| id.into_encoded_bytes()),
            array_directory: path("DC_ARRAYS_DIR"),
            checkpoint_interval: parse(&get, "DC_CHECKPOINT_INTERVAL", "a number of seconds", parse_seconds)?,
            checkpoint_budget_percent: parse(
                &get,
                "DC_CHECKPOINT_PERCENT",
                "a number above 0, up to 100",
                |text| text.parse().ok().filter(|percent| *percent > 0.0 && *percent <= 100.0),
            )?,
        })
    }
}

fn parse<T>(
    get: &impl Fn(&'static str) -> Option<OsString>,
    name: &'static str,
    expected: &'static str,
    read: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, KernelEnvError> {
    let Some(value) = get(name) else { return Ok(None) };
    let parsed = value.to_str().and_then(read);
    parsed.map(Some).ok_or_else(|| KernelEnvError::Malformed {
        name,
        value: value.to_string_lossy().into_owned(),
        expected,
    })
}

pub(super) fn parse_digits<T: std::str::FromStr>(text: &str) -> Option<T> {
    let plain = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| text.parse().ok()).flatten()
}

fn parse_u32(text: &str) -> Option<u32> {
    parse_digits(text)
}

fn parse_u32_array<const N: usize>(text: &str) -> Option<[u32; N]> {
    let all: Option<Vec<u32>> = text.split(' ').map(parse_u32).collect();
    all?.try_into().ok()
}

pub(super) fn block(text: &str) -> Option<GridBlock> {
    let [x0, y0, x1, y1] = parse_u32_array(text)?;
    (x0 < x1 && y0 < y1).then_some(GridBlock { x0, y0, x1, y1 })
}

/// Parses seconds with or without a fraction; rejects negative and infinite values, and those too large for a
/// `Duration`.
fn parse_seconds(text: &str) -> Option<Duration> {
    let plain = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    plain.then(|| text.parse().ok()).flatten().and_then(|s| Duration::try_from_secs_f64(s).ok())
}

/// For messages: which subtask and attempt this is.
impl fmt::Display for KernelEnv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "subtask {}", self.subtask)?;
        self.attempt.map_or(Ok(()), |attempt| write!(f, ", attempt {attempt}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(vars: &[(&'static str, &str)]) -> Result<KernelEnv, KernelEnvError> {
        KernelEnv::read(|name| vars.iter().find(|(n, _)| *n == name).map(|(_, v)| OsString::from(v)))
    }

    const UUID: &str = "00010203-0405-0607-0809-0a0b0c0d0eff";
    const JOB: [(&str, &str); 4] =
        [("DC_JOB_UUID", UUID), ("DC_SPOOL", "/s"), ("DC_SUBTASK", "7"), ("DC_ATTEMPT", "2")];

    #[test]
    fn standalone_kernel_needs_no_variables() {
        let env = read(&[]).unwrap();
        assert_eq!((env.job, env.subtask, env.attempt), (None, SubtaskId(0), None));
        assert_eq!(env.spool, PathBuf::from("./dc-spool"));
        assert_eq!(read(&[("DC_SPOOL", "")]).unwrap(), env, "empty is unset");
    }

    #[test]
    fn job_variables_are_parsed() {
        let mut vars = JOB.to_vec();
        vars.extend([
            ("DC_RANK", "3"),
            ("DC_CELLS", "18446744073709551615"),
            ("DC_BLOCK", "1 2 3 4"),
            ("DC_GRID", "10 20"),
            ("DC_CHECKPOINT_INTERVAL", "0.25"),
            ("DC_RESTART_FROM", "/a"),
        ]);
        let env = read(&vars).unwrap();
        assert_eq!((env.subtask, env.attempt, env.rank), (SubtaskId(7), Some(Attempt(2)), Rank(3)));
        assert_eq!(env.block, Some(GridBlock { x0: 1, y0: 2, x1: 3, y1: 4 }));
        assert_eq!((env.cells, env.grid), (Some(u64::MAX), Some((10, 20))));
        assert_eq!(env.checkpoint_interval, Some(Duration::from_millis(250)));
        assert_eq!((env.restart_from, env.restart_from_older), (Some("/a".into()), None));
    }

    #[test]
    fn incomplete_job_variables_are_rejected() {
        for missing in 1..4 {
            let mut vars = JOB.to_vec();
            let (name, _) = vars.remove(missing);
            assert_eq!(read(&vars), Err(KernelEnvError::Missing(name)));
        }
    }

    #[test]
    fn error_names_the_malformed_variable() {
        for (name, value) in [
            ("DC_JOB_UUID", "x"),
            ("DC_SUBTASK", "-1"),
            ("DC_SUBTASK", "4294967296"),
            ("DC_ATTEMPT", "0"),
            ("DC_RANK", "+1"),
            ("DC_CELLS", "1.5"),
            ("DC_BLOCK", "1 2 3"),
            ("DC_BLOCK", "3 2 3 4"),
            ("DC_BLOCK", "1  2 3 4"),
            ("DC_GRID", "0 5"),
            ("DC_DOMAIN_KIND", "MASK"),
            ("DC_CHECKPOINT_PERCENT", "0"),
            ("DC_CHECKPOINT_PERCENT", "nan"),
            ("DC_CHECKPOINT_INTERVAL", "-1"),
            ("DC_CHECKPOINT_INTERVAL", "inf"),
            ("DC_CHECKPOINT_INTERVAL", "."),
            ("DC_CHECKPOINT_INTERVAL", "99999999999999999999999999"),
        ] {
            let error = read(&[(name, value)]).unwrap_err();
            assert!(error.to_string().starts_with(&format!("{name}={value:?}: not ")), "{error}");
        }
        assert!(read(&[("DC_RANK", "\u{1b}[31m")]).unwrap_err().to_string().contains("\\u{1b}"));
    }
}
