//! Validates the split options other than the block count, and the options for measured cost.

use super::{RequestError, parse_digits};
use crate::cli::DcrunArgs;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SplitOptions {
    /// Whether blocks are cut by measured times.
    pub is_learned: bool,
    /// Whether blocks are cut while the job runs.
    pub is_dynamic: bool,
    /// Limit on the cells in a block's rectangle.
    pub area_max: Option<u64>,
    /// The file that a plan draws the blocks into.
    pub picture: Option<PathBuf>,
    /// Whether each part of a mesh is one connected piece.
    pub is_contiguous: bool,
    /// The columns and rows of each of MITgcm's facets.
    pub facets: Vec<(u32, u32)>,
    /// The directory with the measured costs of meshes.
    pub cost_directory: Option<PathBuf>,
}

/// Parses the split options. Strips `learned` and `dynamic` from the value of `--split` and leaves the rest.
pub(super) fn parse_split_options(cli: &mut DcrunArgs) -> Result<SplitOptions, RequestError> {
    let is_dynamic = cli.split.take_if(|given| given == "dynamic").is_some();
    if is_dynamic && cli.cores.as_deref() == Some("auto") {
        return Err(RequestError::Cost(
            "--split dynamic sizes blocks, and -c auto cores: give one of them".to_owned(),
        ));
    }
    if is_dynamic && cli.cost.contiguous {
        return Err(RequestError::Cost(
            "--split dynamic cuts parts up, and --contiguous keeps them whole: give one of them".to_owned(),
        ));
    }
    let rest = cli.split.as_deref().and_then(|given| match given.strip_prefix("learned")? {
        "" => Some(None),
        rest => Some(Some(rest.strip_prefix(':')?.to_owned())),
    });
    let is_learned = rest.is_some();
    cli.split = rest.unwrap_or(cli.split.take());
    let area = |given: &String| {
        let wrong = || format!("--max-area {}: wanted a number of cells, at least 1", given.escape_debug());
        parse_digits(given).filter(|cells| *cells > 0).ok_or_else(|| RequestError::Cost(wrong()))
    };
    let picture = cli.cost.picture.take();
    picture.iter().try_for_each(|file| check_extension("--picture", file, &["png"]))?;
    if let (Some(file), Some(_)) = (&cli.cost.save_cost, &cli.domain) {
        check_extension("--save-cost", file, &["npy", "nc"])?;
    }
    Ok(SplitOptions {
        is_learned,
        is_dynamic,
        area_max: cli.cost.max_area.as_ref().map(area).transpose()?,
        picture,
        is_contiguous: cli.cost.contiguous,
        facets: cli
            .cost
            .facets
            .iter()
            .flat_map(|all| all.split(','))
            .map(parse_facet)
            .collect::<Result<_, _>>()?,
        cost_directory: None,
    })
}

fn parse_facet(given: &str) -> Result<(u32, u32), RequestError> {
    let wrong = || RequestError::Cost(format!("--facets {}: wanted COLUMNSxROWS", given.escape_debug()));
    super::work::parse_sides(given).ok_or_else(wrong)
}

fn check_extension(option: &str, file: &Path, endings: &[&str]) -> Result<(), RequestError> {
    if file.extension().is_some_and(|found| endings.iter().any(|it| found.eq_ignore_ascii_case(it))) {
        return Ok(());
    }
    let file = dc_sys::files::escaped(file);
    Err(RequestError::Cost(format!("{option} {file}: give a name that ends with .{}", endings.join(" or ."))))
}
