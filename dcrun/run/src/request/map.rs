//! Validates `--map`, `--combine` and `--reduce`, and turns them into the options of an ordinary job.

use super::{RequestError, SubtaskSource};
use crate::cli::map::{MapOptions, SortOrder};
use crate::cli::{DcrunArgs, ResultSourceArg};
use crate::map::records::{Header, RecordFormat};
use crate::map::{KERNEL_WORDS, MapRequest, store};
use dc_model::job::{JobRecord, MergeKind, MergeTarget};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

const REDUCERS_MAX: u32 = 10_000;
const COUNT_REDUCER: &str = "count";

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
