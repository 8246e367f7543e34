//! `--map`, `--combine` and `--reduce`: an ordinary job whose subtasks are pieces of files, whose results are their
//! output, and whose merge sorts and reduces. So each piece counts once, whatever is killed. `stages.sh` has the pipelines.

pub mod pieces;

use super::cli::{DcrunArgs, ResultSourceArg};
use super::request::{RequestError, SubtaskSource};
use dc_model::job::{MergeKind, MergeTarget};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

const STAGES_SCRIPT: &str = include_str!("stages.sh");
/// The shell that runs the map and reduce pipelines. They need `pipefail`, which /bin/sh may lack.
const BASH_PATH: &str = "/bin/bash";
const COUNT_REDUCER: &str = "count";

#[derive(Clone, PartialEq, Eq, Default, Debug, clap::Args)]
pub struct MapOptions {
    /// Run a shell command on pieces of the files that stand in place of KERNEL; it prints lines of KEY, tab, VALUE
    #[arg(
        long,
        value_name = "COMMAND",
        conflicts_with_all = ["subtasks", "domain", "commands", "weights", "output", "input", "result", "mpi"],
        help_heading = "Work"
    )]
    pub map: Option<OsString>,

    /// Shrink the mapper's output on the nodes
    #[arg(long, value_name = "sum|count|COMMAND", requires = "map", help_heading = "Work")]
    pub combine: Option<OsString>,

    /// Reduce all lines, sorted by key, to standard output
    #[arg(long, value_name = "sum|count|COMMAND", help_heading = "Work")]
    pub reduce: Option<OsString>,

    /// The input of one mapper [default: 1/64 of the files, from 1M to 64M]
    #[arg(long, value_name = "SIZE", requires = "map", help_heading = "Work")]
    pub piece: Option<String>,
}

fn map_error(text: impl Into<String>) -> RequestError {
    RequestError::Map(text.into())
}

impl MapOptions {
    /// Returns the merge target that `--reduce` stands for, if that option is given.
    pub fn reduce_target(&self) -> Result<Option<MergeTarget>, RequestError> {
        let Some(reducer) = &self.reduce else { return Ok(None) };
        if is_blank(reducer) {
            return Err(map_error("--reduce is empty: give sum, count or a command"));
        }
        if reducer == COUNT_REDUCER && self.map.is_none() {
            return Err(map_error(
                "--reduce count counts on the nodes: give it with --map, at the job's start",
            ));
        }
        Ok(Some(MergeTarget::new(MergeKind::Reduce, reducer)))
    }
}

fn is_blank(command: &OsStr) -> bool {
    command.as_bytes().trim_ascii().is_empty()
}

/// Rewrites a `--map` command line into that of an ordinary job, and returns the source of its subtasks.
pub fn expand_map_options(cli: &mut DcrunArgs) -> Result<Option<SubtaskSource>, RequestError> {
    let MapOptions { map, combine, reduce, piece } = &cli.map_options;
    let Some(mapper) = map else {
        return reduce
            .as_ref()
            .map_or(Ok(None), |_| Err(map_error("--reduce needs --map; --map cat passes lines on")));
    };
    if is_blank(mapper) || combine.as_deref().is_some_and(is_blank) {
        return Err(map_error("--map and --combine need a command"));
    }
    if cli.kernel.is_empty() {
        return Err(map_error("--map needs files: dcrun --map COMMAND [--reduce COMMAND] FILE..."));
    }
    let combiner = match (combine, reduce) {
        (Some(_), Some(reducer)) if reducer == COUNT_REDUCER => {
            return Err(map_error(
                "--reduce count combines by itself: leave --combine out, or use --reduce sum",
            ));
        }
        (Some(combiner), _) => combiner.clone(),
        (None, Some(reducer)) if reducer == COUNT_REDUCER || reducer == "sum" => reducer.clone(),
        (None, _) => OsString::new(),
    };
    let bytes = |given: &String| {
        let bytes = dc_model::syntax::size::parse(given).ok().filter(|bytes| *bytes > 0);
        bytes.ok_or_else(|| {
            map_error(format!("--piece {}: wanted a size such as 512K or 16M", given.escape_debug()))
        })
    };
    let piece_bytes = piece.as_ref().map(bytes).transpose()?;
    let words = [BASH_PATH, "-c", r#"eval "$DC_MAP_SCRIPT"; map_piece "$@""#, "map"].map(OsString::from);
    let kernel = words.into_iter().chain([mapper.clone(), combiner]).collect();
    if reduce.is_none() && cli.merge.is_empty() {
        cli.merge.push("concat:-".into());
    }
    let files = std::mem::replace(&mut cli.kernel, kernel).into_iter().map(PathBuf::from).collect();
    cli.job_name.get_or_insert_with(|| "map".to_owned());
    (cli.result, cli.input, cli.mpi) =
        (Some(ResultSourceArg::Stdout), Some("none".into()), Some("none".to_owned()));
    cli.after_dashes = true;
    Ok(Some(SubtaskSource::Pieces { files, piece_bytes }))
}

/// The environment variable that carries `stages.sh` to the nodes. It keeps the script out of the command line shown in
/// job lists.
pub fn script_env_var(work: &SubtaskSource) -> Option<(OsString, OsString)> {
    matches!(work, SubtaskSource::Pieces { .. }).then(|| ("DC_MAP_SCRIPT".into(), STAGES_SCRIPT.into()))
}

/// The program and arguments that sort standard input, and run this reducer on it.
pub fn reduce_command(reducer: &OsStr) -> Vec<Vec<u8>> {
    let script = format!("{STAGES_SCRIPT}reduce \"$1\"");
    [BASH_PATH.as_bytes(), b"-c", script.as_bytes(), b"reduce", reducer.as_bytes()]
        .map(<[u8]>::to_vec)
        .to_vec()
}
