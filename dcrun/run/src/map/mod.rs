//! `--map`, `--combine` and `--reduce`: an ordinary job whose subtasks are pieces of files, whose results are their
//! output, and whose merge sorts and reduces. So each piece counts once, whatever is killed. `stages.sh` has the pipelines.
//!
//! With `--reducers` the mappers leave their output sorted in the job's directory, which may be their node's own, and the
//! reducers are further subtasks.

mod bgzip;
pub(crate) mod counters;
pub(crate) mod inputs;
pub(crate) mod pieces;
mod programs;
mod recognise;
mod records;
pub(crate) mod resume;
pub mod shuffle;
mod sorted_files;
mod store;
pub mod stream;

use super::cli::{DcrunArgs, ResultSourceArg};
use super::prepare::JobSetupError;
use super::request::{NewJobRequest, RequestError, SubtaskSource};
use dc_model::job::{JobOptions, JobRecord, MergeKind, MergeTarget};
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
const REDUCERS_MAX: u32 = 10_000;
const COUNT_REDUCER: &str = "count";
/// The beginning of the job's command line. The mapper and the combiner follow.
const KERNEL_WORDS: [&str; 4] = [BASH_PATH, "-c", r#"eval "$DC_MAP_SCRIPT"; map_piece "$@""#, "map"];

#[derive(Clone, PartialEq, Eq, Default, Debug, clap::Args)]
pub struct MapOptions {
    /// Run a shell command on pieces of the files that stand in place of KERNEL; it prints lines of KEY, tab, VALUE
    #[arg(long, value_name = "COMMAND", help_heading = "Work")]
    pub map: Option<OsString>,

    /// Shrink the mapper's output on the nodes
    #[arg(long, value_name = "sum|count|COMMAND", requires = "map", help_heading = "Work")]
    pub(crate) combine: Option<OsString>,

    /// Reduce all lines, sorted by key, to standard output
    #[arg(long, value_name = "sum|count|COMMAND", help_heading = "Work")]
    pub(crate) reduce: Option<OsString>,

    /// The input of one mapper [default: 1/64 of the files, from 1M to 64M]
    #[arg(long, value_name = "SIZE", requires = "map", help_heading = "Work")]
    pub(crate) piece: Option<String>,

    /// What a piece keeps whole: lines, csv, fasta, fastq, sam, vcf, lines:N, separator:TEXT or file [default: recognised]
    #[arg(long, value_name = "FORMAT", requires = "map", help_heading = "Work")]
    pub records: Option<OsString>,

    /// Begin every piece with the first N records of its file, or its first lines that match a pattern such as ^#
    #[arg(long, value_name = "N|^CHARACTER", requires = "map", help_heading = "Work")]
    pub header: Option<String>,

    /// A shell command that prints the mapper's input, given a whole file as $1 and on standard input
    #[arg(long, value_name = "COMMAND", requires = "map", conflicts_with_all = ["records", "header", "piece"], help_heading = "Work")]
    pub(crate) reader: Option<OsString>,

    /// Sort by key, and keep values in the order of the input, or by the whole line [default: key]
    #[arg(long, value_name = "key|line", requires = "map", help_heading = "Work")]
    pub sort: Option<SortOrder>,

    /// Reduce in N subtasks on the nodes, each with a range of the keys
    #[arg(long, value_name = "N", requires_all = ["map", "reduce"], help_heading = "Work")]
    pub(crate) reducers: Option<u32>,

    /// A shell command that puts a reducer's number, from 0, and a tab before each line
    #[arg(long, value_name = "COMMAND", requires = "reducers", help_heading = "Work")]
    pub(crate) partitioner: Option<OsString>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum SortOrder {
    Key,
    Line,
}

/// The validated options of `--map` that decide its subtasks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MapRequest {
    pub files: Vec<PathBuf>,
    /// Whether a file that this host lacks is looked for on the nodes.
    pub may_be_on_other_nodes: bool,
    piece_bytes: Option<u64>,
    /// `None` if each input's own format decides.
    records: Option<RecordFormat>,
    header: Header,
    /// The values of `--records` and `--header`, for the process that cuts a decompressor's output.
    records_text: Option<OsString>,
    header_text: String,
    has_given_header: bool,
    /// Whether the user has given `--records`, `--header` or `--piece`.
    cuts_compressed_files: bool,
    /// Whether the job was begun by a release in which compressed files and objects were one piece each.
    cuts_only_plain_files: bool,
    /// Whether each merge only joins results, so that the outputs of several mappers can be one result.
    only_joins_results: bool,
    /// The directory in a store that gets the output.
    output: Option<String>,
    /// Set if the nodes share no directory: the address at which reducers ask where the mappers have run.
    scheduler: Option<String>,
    /// 0 if the merge reduces.
    reducers: u32,
    /// Whether the mappers' output is lines, and not bytes that are passed on as they are.
    has_line_output: bool,
    /// Variables of `stages.sh`. They are among each subtask's arguments, so that `--continue` notices a change.
    settings: Vec<(&'static str, OsString)>,
    sorts_lines: bool,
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

    pub(crate) fn check_output_is_free(&self) -> Result<(), JobSetupError> {
        let Some(address) = &self.output else { return Ok(()) };
        let checked = crate::signals::with_signals_unblocked(|| store::check_empty(address));
        checked
            .map_err(|error| JobSetupError::Request(map_error(format!("-o {}: {error}", escaped(address)))))
    }

    pub(crate) fn apply_to_job(&self, subtasks: u32, options: &mut JobOptions) {
        options.second_stage = match self.reducers {
            0 => None,
            reducers => Some(subtasks - reducers),
        };
        options.declining_status = Some(FILE_MISSING_STATUS.into());
    }
}

/// The same job with the programs that its commands name among the files of `--bcast`. `None` if they name none.
pub(crate) fn with_programs_sent(job: &NewJobRequest, cwd: &Path) -> Option<NewJobRequest> {
    let mut sending = job.clone();
    let SubtaskSource::Pieces(map) = &mut sending.work else { return None };
    let directory = cwd.join(job.chdir.clone().unwrap_or_default());
    // What lies elsewhere under an absolute path is taken to be installed on the nodes.
    let locate = |name: &str| {
        let is_own =
            Path::new(name).is_relative() || Path::new(name).starts_with(cwd) && cwd.parent().is_some();
        [directory.join(name), cwd.join(name)].into_iter().find(|path| is_own && path.is_file())
    };
    let is_command = |name: &str| ["DC_MAP_READER", "DC_MAP_PARTITIONER", "DC_MAP_REDUCER"].contains(&name);
    let settings = map.settings.iter_mut().filter(|(name, _)| is_command(name)).map(|(_, value)| value);
    let mut sent = Vec::new();
    for command in sending.kernel.iter_mut().skip(KERNEL_WORDS.len()).chain(settings) {
        if let Some(line) = command.to_str() {
            *command = programs::use_copies(line, locate, &mut sent).into();
        }
    }
    if sent.is_empty() {
        return None;
    }
    sent.retain(|file| job.nodes.bcast.iter().all(|given| cwd.join(given) != *file));
    sending.nodes.bcast.extend(sent);
    Some(sending)
}

/// Takes `-o`, which with `--map` names a directory in a store. With that or `--merge` a reducer runs on a node, so that
/// they get its output and not the mappers'.
fn take_output(cli: &mut DcrunArgs) -> Result<Option<String>, RequestError> {
    let has_target = cli.output.is_some() || !cli.merge.is_empty();
    if has_target && cli.map_options.map.is_some() && cli.map_options.reduce.is_some() {
        cli.map_options.reducers.get_or_insert(1);
    }
    let Some(given) = cli.output.take_if(|_| cli.map_options.map.is_some()) else { return Ok(None) };
    let Some(address) = store::as_address(given.as_ref()).filter(|_| cli.merge.is_empty()) else {
        return Err(map_error(
            "with --map, give either -o s3://BUCKET/DIRECTORY for a store, or --merge concat:FILE",
        ));
    };
    Ok(Some(address.trim_end_matches('/').to_owned()))
}

fn map_error(text: impl Into<String>) -> RequestError {
    RequestError::Map(text.into())
}

impl MapOptions {
    /// Returns the merge target that `--reduce` stands for, if that option is given.
    pub(crate) fn reduce_target(&self) -> Result<Option<MergeTarget>, RequestError> {
        let Some(reducer) = &self.reduce else { return Ok(None) };
        if is_blank(reducer) {
            return Err(map_error("--reduce is empty: give sum, count or a command"));
        }
        if reducer == COUNT_REDUCER && self.map.is_none() {
            return Err(map_error(
                "--reduce count counts on the nodes: give it with --map, at the job's start",
            ));
        }
        match self.reducers {
            Some(_) => Ok(None),
            None => Ok(Some(MergeTarget::new(MergeKind::Reduce, reducer))),
        }
    }
}

fn is_built_in(reducer: &OsStr) -> bool {
    reducer == COUNT_REDUCER || reducer == "sum"
}

/// Checks the merges that a resume gives a job in place of its own.
pub(crate) fn check_new_merges(record: &JobRecord, new: &[MergeTarget]) -> Result<(), RequestError> {
    let reducer_of = |merges: &[MergeTarget]| {
        merges.iter().find(|it| it.kind == MergeKind::Reduce).map(|it| it.path.clone().into_os_string())
    };
    match (reducer_of(&record.options.merges), reducer_of(new)) {
        (_, Some(_)) if record.options.second_stage.is_some() => {
            Err(map_error("the reducer of a job with --reducers cannot be replaced: start the job anew"))
        }
        (Some(old), Some(new)) if is_built_in(&old) && !is_built_in(&new) => Err(map_error(
            "the mappers have added up their lines for the built-in reducer, so no command can replace it: start the job anew",
        )),
        (Some(_), None) => {
            crate::messages::print_message("--merge replaces the job's reducer, and gets the mappers' lines");
            Ok(())
        }
        _ => Ok(()),
    }
}

fn is_blank(command: &OsStr) -> bool {
    command.as_bytes().trim_ascii().is_empty()
}

/// Rewrites a `--map` command line into that of an ordinary job, and returns the source of its subtasks.
pub(crate) fn expand_map_options(cli: &mut DcrunArgs) -> Result<Option<SubtaskSource>, RequestError> {
    let output = take_output(cli)?;
    let MapOptions { map, combine, reduce, piece, records, header, reader, sort, reducers, partitioner } =
        &cli.map_options;
    let Some(mapper) = map else {
        return match reduce {
            Some(_) => Err(map_error("--reduce needs --map; --map cat passes lines on")),
            None => Ok(None),
        };
    };
    if is_blank(mapper) || [combine, reader, partitioner].into_iter().flatten().any(|it| is_blank(it)) {
        return Err(map_error("--map, --combine, --reader and --partitioner need a command"));
    }
    if let Some(count) = reducers
        && !(1..=REDUCERS_MAX).contains(count)
    {
        return Err(map_error(format!("--reducers takes a number from 1 to {REDUCERS_MAX}")));
    }
    if sort.is_some() && reduce.is_none() && combine.is_none() {
        return Err(map_error("--sort is for a reducer: --reduce cat prints the sorted lines"));
    }
    let header_text = match (header, records.as_deref().and_then(OsStr::to_str)) {
        (Some(given), _) => given,
        (None, Some("sam")) => "^@",
        (None, Some("vcf")) => "^#",
        (None, _) => "0",
    };
    let has_given_header = header.is_some();
    let cuts_compressed_files = piece.is_some() || records.is_some() || has_given_header;
    let records_text = records.clone();
    let Some(header) = Header::parse(header_text) else {
        let given = header_text.escape_debug();
        return Err(map_error(format!(
            "--header {given}: wanted a number, or the first character of its lines, as in ^# or ^[#@]"
        )));
    };
    let records = match (records, reader) {
        (Some(given), _) => Some(RecordFormat::parse(given.as_bytes()).map_err(map_error)?),
        (None, Some(_)) => Some(RecordFormat::WholeFile),
        (None, None) => None,
    };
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
        (None, Some(reducer)) if is_built_in(reducer) && partitioner.is_none() => reducer.clone(),
        (None, _) => OsString::new(),
    };
    let bytes = |given: &String| {
        let bytes = dc_model::syntax::size::parse(given).ok().filter(|bytes| *bytes > 0);
        bytes.ok_or_else(|| {
            map_error(format!("--piece {}: wanted a size such as 512K or 16M", given.escape_debug()))
        })
    };
    let piece_bytes = piece.as_ref().map(bytes).transpose()?;
    let words = KERNEL_WORDS.map(OsString::from);
    let kernel = words.into_iter().chain([mapper.clone(), combiner]).collect();
    if (reduce.is_none() || reducers.is_some()) && cli.merge.is_empty() && output.is_none() {
        cli.merge.push("concat:-".into());
    }
    let sorts_lines = *sort == Some(SortOrder::Line);
    let settings = [
        ("DC_MAP_READER", reader.clone()),
        ("DC_MAP_SORT", if sorts_lines { Some("line".into()) } else { None }),
        ("DC_MAP_REDUCERS", reducers.map(|count| count.to_string().into())),
        ("DC_MAP_PARTITIONER", partitioner.clone()),
        ("DC_MAP_REDUCER", reducers.and(reduce.clone())),
        ("DC_MAP_OUTPUT", output.clone().map(OsString::from)),
    ];
    let request = MapRequest {
        may_be_on_other_nodes: false,
        piece_bytes,
        records,
        header,
        records_text,
        header_text: header_text.to_owned(),
        has_given_header,
        cuts_compressed_files,
        cuts_only_plain_files: false,
        only_joins_results: cli.merge.iter().all(|merge| merge.as_bytes().starts_with(b"concat:")),
        output,
        scheduler: None,
        reducers: reducers.unwrap_or(0),
        has_line_output: reduce.is_some() || combine.is_some(),
        settings: settings.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
        sorts_lines,
        files: std::mem::replace(&mut cli.kernel, kernel).into_iter().map(PathBuf::from).collect(),
    };
    cli.job_name.get_or_insert_with(|| "map".to_owned());
    (cli.result, cli.input, cli.mpi) =
        (Some(ResultSourceArg::Stdout), Some("none".into()), Some("none".to_owned()));
    cli.after_dashes = true;
    Ok(Some(SubtaskSource::Pieces(Box::new(request))))
}

/// The environment variable that carries `stages.sh` to the nodes. It keeps the script out of the command line shown in
/// job lists.
pub(crate) fn script_env_var(work: &SubtaskSource) -> Option<(OsString, OsString)> {
    let SubtaskSource::Pieces(map) = work else { return None };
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
    Some(("DC_MAP_SCRIPT".into(), script.into()))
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

/// The variable with the paths of `--bcast`, between newlines. A node may have other files under them.
pub(crate) fn sent_files_env_var(job: &NewJobRequest, cwd: &Path) -> Option<(OsString, OsString)> {
    if !matches!(job.work, SubtaskSource::Pieces(_)) || job.nodes.bcast.is_empty() {
        return None;
    }
    let mut list = OsString::from("\n");
    for file in &job.nodes.bcast {
        list.push(cwd.join(file));
        list.push("\n");
    }
    Some(("DC_MAP_SENT".into(), list))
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
