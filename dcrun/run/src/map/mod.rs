//! `--map`, `--combine` and `--reduce`: an ordinary job whose subtasks are pieces of files, whose results are their
//! output, and whose merge sorts and reduces. So each piece counts once, whatever is killed. `stages.sh` has the pipelines.
//!
//! With `--reducers` the mappers leave their output sorted in the job's directory, which may be their node's own, and the
//! reducers are further subtasks.

mod bgzip;
pub(crate) mod counters;
pub(crate) mod inputs;
pub(crate) mod pieces;
pub(crate) mod programs;
mod recognise;
pub(crate) mod records;
pub(crate) mod resume;
pub mod shuffle;
mod sorted_files;
pub(crate) mod store;
pub mod stream;

use dc_model::job::{JobOptions, JobRecord};
use dc_model::{Outcome, SubtaskId};
use dc_sys::files::escaped;
use records::{Header, RecordFormat};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const STAGES_SCRIPT: &str = include_str!("stages.sh");
/// The shell that runs the map and reduce pipelines. They need `pipefail`, which /bin/sh may lack.
const BASH_PATH: &str = "/bin/bash";
/// The status of a mapper whose node lacks its file; `stages.sh` has it too.
const FILE_MISSING_STATUS: u8 = 66;
/// The start of the script with `--sort line`. The merge finds it in the job's environment, also after a resume.
const SORT_LINES: &str = "sort_by=line ";
/// The beginning of the job's command line. The mapper and the combiner follow.
pub(crate) const KERNEL_WORDS: [&str; 4] =
    [BASH_PATH, "-c", r#"eval "$DC_MAP_SCRIPT"; map_piece "$@""#, "map"];

/// The validated options of `--map` that decide its subtasks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MapRequest {
    pub files: Vec<PathBuf>,
    /// Whether a file that this host lacks is looked for on the nodes.
    pub may_be_on_other_nodes: bool,
    pub piece_bytes: Option<u64>,
    /// `None` if each input's own format decides.
    pub records: Option<RecordFormat>,
    pub header: Header,
    /// The values of `--records` and `--header`, for the process that cuts a decompressor's output.
    pub records_text: Option<OsString>,
    pub header_text: String,
    pub has_given_header: bool,
    /// Whether the user has given `--records`, `--header` or `--piece`.
    pub cuts_compressed_files: bool,
    /// Whether the job was begun by a release in which compressed files and objects were one piece each.
    pub cuts_only_plain_files: bool,
    /// Whether each merge only joins results, so that the outputs of several mappers can be one result.
    pub only_joins_results: bool,
    /// The directory in a store that gets the output.
    pub output: Option<String>,
    /// Set if the nodes share no directory: the address at which reducers ask where the mappers have run.
    pub scheduler: Option<String>,
    /// 0 if the merge reduces.
    pub reducers: u32,
    /// Whether the mappers' output is lines, and not bytes that are passed on as they are.
    pub has_line_output: bool,
    /// Variables of `stages.sh`. They are among each subtask's arguments, so that `--continue` notices a change.
    pub settings: Vec<(&'static str, OsString)>,
    pub sorts_lines: bool,
}

impl MapRequest {
    /// Whether the job keeps files in a directory that all its nodes must see, if it has pipes or reducers.
    pub(crate) fn shares_directory(&self) -> bool {
        self.scheduler.is_none()
    }

    pub(crate) fn has_reducers(&self) -> bool {
        self.reducers > 0
    }

    pub(crate) fn has_pipes(&self, cwd: &Path) -> bool {
        self.files.iter().any(|name| inputs::is_pipe(name, cwd))
    }

    pub(crate) fn keep_files_on_nodes(&mut self, scheduler: String) {
        self.scheduler = Some(scheduler);
    }

    /// Lets the request find the pieces that a stored job has.
    pub(crate) fn cut_like(&mut self, stored: &JobRecord) {
        let is_current_script = |entry: &Vec<u8>| {
            entry.starts_with(b"DC_MAP_SCRIPT=") && memchr::memmem::find(entry, b" scheduler=").is_some()
        };
        self.cuts_only_plain_files = !stored.env.iter().any(is_current_script);
        self.may_be_on_other_nodes = true;
    }

    pub(crate) fn apply_to_job(&self, subtasks: u32, options: &mut JobOptions) {
        options.second_stage = match self.reducers {
            0 => None,
            reducers => Some(subtasks - reducers),
        };
        options.declining_status = Some(FILE_MISSING_STATUS.into());
    }
}

/// The environment variable that carries `stages.sh` to the nodes. It keeps the script out of the command line shown in
/// job lists.
pub(crate) fn script_env_var(map: &MapRequest) -> (OsString, OsString) {
    let program = std::env::current_exe().unwrap_or_default().to_string_lossy().replace('\'', r"'\''");
    let sort = if map.sorts_lines { SORT_LINES } else { "" };
    let has_line_input =
        map.has_line_output && map.records.as_ref().is_none_or(RecordFormat::ends_with_newline);
    let [input, output] =
        [has_line_input, map.has_line_output].map(|it| if it { "whole_lines" } else { "cat" });
    let scheduler = map.scheduler.clone().unwrap_or_default().replace('\'', r"'\''");
    let script = format!(
        "{sort}end_input={input} end_output={output} dcrun='{program}' scheduler='{scheduler}'\n{STAGES_SCRIPT}"
    );
    ("DC_MAP_SCRIPT".into(), script.into())
}

/// The program and arguments that sort standard input, and run this reducer on it.
pub(crate) fn reduce_command(reducer: &OsStr, env: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let sorts_lines = env
        .iter()
        .any(|it| it.strip_prefix(b"DC_MAP_SCRIPT=").is_some_and(|it| it.starts_with(SORT_LINES.as_bytes())));
    let script = format!("{}{STAGES_SCRIPT}reduce \"$1\"", if sorts_lines { SORT_LINES } else { "" });
    [BASH_PATH.as_bytes(), b"-c", script.as_bytes(), b"reduce", reducer.as_bytes()]
        .map(<[u8]>::to_vec)
        .to_vec()
}

/// Explains the failure of a mapper whose file no node has.
pub(crate) fn missing_file_message(
    record: &JobRecord,
    subtask: SubtaskId,
    outcome: Outcome,
) -> Option<String> {
    let is_missing =
        record.options.declining_status.is_some() && outcome == Outcome::Exited(FILE_MISSING_STATUS);
    let subtask = record.subtasks.get(subtask).filter(|_| is_missing)?;
    let name = subtask.args.iter().find_map(|it| it.strip_prefix(b"\0DC_MAP_FILE="))?;
    Some(format!(
        "{} is on no node that the job can use; check its name, or send it with --bcast",
        escaped(OsStr::from_bytes(name))
    ))
}
