//! Validates `--items`, `--frames` and `--unordered`.

use super::{RequestError, RunOptions};
use crate::cli::DcrunArgs;
use dc_model::job::{ItemOptions, JobOptions, MergeKind, StdinOption};
use std::path::{Path, PathBuf};

const DEFAULT_WORKER_DEATHS_MAX: u32 = 3;
/// How often a rank of an `--items` job may be restarted. A worker's death uses up no attempt; these restarts are for
/// supervisors that are killed together with their workers.
const ITEM_RANK_RESTARTS_MAX: u32 = 1000;

/// Parses `--items` and its related options. The ranks are never MPI ranks, whatever the worker is.
pub(super) fn parse_items_options(
    cli: &mut DcrunArgs,
    run_options: &RunOptions,
) -> Result<Option<ItemOptions>, RequestError> {
    let Some(input) = cli.items.take() else { return Ok(None) };
    cli.mpi = Some("none".to_owned());
    let deaths_max = match cli.restarts.take() {
        Some(given) => super::job::parse_restart_count(Some(&given))? + 1,
        None => DEFAULT_WORKER_DEATHS_MAX,
    };
    let output = match &super::parse_merge_targets(cli)?[..] {
        [] => None,
        [merge] if merge.kind == MergeKind::Concat => Some(absolute_or_unchanged(&merge.path)),
        _ => return Err(RequestError::NotWithItems { option: "this --merge", why: "give one concat:FILE" }),
    };
    cli.merge.clear();
    Ok(Some(ItemOptions {
        input: if input == Path::new("-") { None } else { Some(absolute_or_unchanged(&input)) },
        output: output.filter(|path| path != Path::new("/dev/stdout")),
        is_framed: cli.frames,
        is_unordered: cli.unordered,
        is_logged: cli.spool.is_some() || run_options.continues,
        deaths_max,
    }))
}

pub(super) fn apply_items_options(items: Option<ItemOptions>, options: &mut JobOptions) {
    if items.is_some() {
        (options.items, options.node.has_items) = (items, true);
        (options.streams.stdin, options.failure.restarts) = (StdinOption::Nowhere, ITEM_RANK_RESTARTS_MAX);
    }
}

/// Makes a path absolute. An empty path stays as it is, and is refused when it is opened.
fn absolute_or_unchanged(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
