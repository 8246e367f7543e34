//! Validates the split options other than the block count, and the options for measured cost.

use super::{RequestError, digits};
use crate::run::cli::Cli;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cutting {
    /// Whether blocks are cut by measured times.
    pub is_learned: bool,
    /// Limit on the cells in a block's rectangle.
    pub area_max: Option<u64>,
    /// The file that a plan draws the blocks into.
    pub picture: Option<PathBuf>,
}

/// Parses the split options. Strips `learned` from the value of `--split` and leaves the rest.
pub(super) fn cutting(cli: &mut Cli) -> Result<Cutting, RequestError> {
    let rest = cli.split.as_deref().and_then(|given| match given.strip_prefix("learned")? {
        "" => Some(None),
        rest => Some(Some(rest.strip_prefix(':')?.to_owned())),
    });
    let is_learned = rest.is_some();
    cli.split = rest.unwrap_or(cli.split.take());
    let area = |given: &String| {
        let wrong = || format!("--max-area {}: wanted a number of cells, at least 1", given.escape_debug());
        digits(given).filter(|cells| *cells > 0).ok_or_else(|| RequestError::Cost(wrong()))
    };
    let picture = cli.cost.picture.take();
    picture.iter().try_for_each(|file| check_ending("--picture", file, "png"))?;
    if let (Some(file), Some(_)) = (&cli.cost.save_cost, &cli.domain) {
        check_ending("--save-cost", file, "npy")?;
    }
    Ok(Cutting { is_learned, area_max: cli.cost.max_area.as_ref().map(area).transpose()?, picture })
}

fn check_ending(option: &str, file: &Path, ending: &str) -> Result<(), RequestError> {
    if file.extension().is_some_and(|found| found.eq_ignore_ascii_case(ending)) {
        return Ok(());
    }
    let file = dc_sys::files::shown(file);
    Err(RequestError::Cost(format!("{option} {file}: give a name that ends with .{ending}")))
}
