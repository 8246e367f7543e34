//! The source of a job's subtasks: `--domain`, `--split` and `--columns`.

use super::{RequestError, parse_count, parse_digits};
use dc_domain::{CellInterpretation, DomainSelection, GRID_SIDE_MAX, file};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Where the subtasks come from.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum SubtaskSource {
    /// One subtask per rank, all of equal cost.
    Plain,
    Domain {
        file: PathBuf,
        /// Whether the file's values are a mask or weights.
        meaning: CellInterpretation,
        /// The part of the file that is the domain.
        selection: DomainSelection,
        split: DomainSplit,
    },
    List {
        file: PathBuf,
        /// The columns that `--columns` renames, as pairs of dc's name and the name in the list.
        columns: Vec<(String, String)>,
    },
    /// A list of commands, each run by a shell.
    Commands { file: PathBuf },
    /// Pieces of files, for `--map`.
    Pieces(Box<crate::map::MapRequest>),
    /// A file with a cost for each rank (`--weights`).
    Weights { file: PathBuf },
}

impl SubtaskSource {
    /// Whether subtasks may cost differently.
    #[must_use]
    pub(crate) fn has_costs(&self) -> bool {
        matches!(self, Self::Domain { .. } | Self::List { .. } | Self::Weights { .. } | Self::Pieces { .. })
    }
}

/// Into how many blocks a domain is cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DomainSplit {
    /// As many blocks as there are ranks, if `-n` is given, and otherwise as many as balance needs.
    Default,
    Auto,
    Blocks(u32),
    Tiles {
        width: u32,
        height: u32,
    },
}

/// Parses `--columns`: comma-separated OURS=THEIRS pairs.
pub(super) fn parse_column_renames(given: &str) -> Result<Vec<(String, String)>, RequestError> {
    let pair = |pair: &str| {
        let (ours, theirs) = pair.split_once('=').map(|(ours, theirs)| (ours.trim(), theirs.trim()))?;
        let is_known = ["name", "cells", "cores", "mem", "args"].contains(&ours);
        if is_known && !theirs.is_empty() { Some((ours.to_owned(), theirs.to_owned())) } else { None }
    };
    let pairs = given.split(',').map(pair).collect::<Option<_>>();
    pairs.ok_or_else(|| RequestError::Columns { given: given.to_owned() })
}

/// Parses `--domain`: `[mask:|weights:]FILE[:SELECTION]`.
pub(super) fn parse_domain_arg(
    given: PathBuf,
) -> Result<(CellInterpretation, PathBuf, DomainSelection), RequestError> {
    let bytes = given.as_os_str().as_bytes();
    let prefixed = [("mask:", CellInterpretation::Mask), ("weights:", CellInterpretation::Weights)]
        .into_iter()
        .find_map(|(prefix, meaning)| Some((prefix, meaning, bytes.strip_prefix(prefix.as_bytes())?)));
    let (meaning, file) = match prefixed {
        Some((prefix, _, [])) => return Err(RequestError::NoDomainFile { prefix }),
        Some((_, meaning, file)) => (meaning, file),
        None => (CellInterpretation::Auto, bytes),
    };
    let (file, selection) = file::split_path_and_selection(Path::new(OsStr::from_bytes(file)))
        .map_err(|why| RequestError::Selection { given: given.clone(), why })?;
    Ok((meaning, file::find_openfoam_mesh(&file).unwrap_or(file), selection))
}

pub(super) fn parse_split_option(given: Option<&str>) -> Result<DomainSplit, RequestError> {
    match given {
        None => Ok(DomainSplit::Default),
        Some("auto") => Ok(DomainSplit::Auto),
        Some(given) if given.contains('x') => parse_tiles(given),
        given => match parse_count("--split", given, RequestError::ZeroBlocks)? {
            Some(count) => Ok(DomainSplit::Blocks(count)),
            None => Ok(DomainSplit::Default),
        },
    }
}

fn parse_tiles(given: &str) -> Result<DomainSplit, RequestError> {
    let (width, height) =
        parse_sides(given).ok_or_else(|| RequestError::InvalidTiles { given: given.to_owned() })?;
    Ok(DomainSplit::Tiles { width, height })
}

/// The columns and rows of a tile or a facet, given as `WIDTHxHEIGHT`.
pub(super) fn parse_sides(given: &str) -> Option<(u32, u32)> {
    let side =
        |text: &str| u32::try_from(parse_digits(text)?).ok().filter(|n| (1..=GRID_SIDE_MAX).contains(n));
    given.split_once('x').and_then(|(width, height)| side(width).zip(side(height)))
}
