//! Errors of a merge. Every message about one result names its subtask first.

use crate::{Dtype, FillValueError, Layout};
use dc_sys::files::FileError;
use std::io;
use thiserror::Error;

/// Why a merge failed. The target file is unchanged.
#[derive(Debug, Error)]
pub enum MergeError {
    /// The subtask completed without a result, or the file is gone.
    #[error(
        "{subtask} left no result: its program must commit one (dcspool result, dc_result), or print it with --result stdout"
    )]
    Missing { subtask: String },
    /// The result file's header or payload is damaged or unreadable.
    #[error("the result of {subtask} cannot be used: {source}")]
    Unusable { subtask: String, source: io::Error },
    /// The result file is intact, but it is not the one that the journal records.
    #[error("the result of {subtask} is not the one that was committed (length or checksum differ)")]
    NotCommitted { subtask: String },
    /// A result has too few or too many values for its subtask's block.
    #[error(
        "the result of {subtask} has {found_bytes} bytes where its block needs {need_bytes} ({need_values} values of {dtype}, layout {layout})"
    )]
    Size {
        subtask: String,
        /// The result's actual size.
        found_bytes: u64,
        /// The size that the block needs.
        need_bytes: u64,
        need_values: u64,
        dtype: Dtype,
        layout: Layout,
    },
    /// Opaque bytes cannot be placed on a grid.
    #[error("the result of {subtask} is opaque bytes; for a grid its kernel must give a type and a layout")]
    Opaque { subtask: String },
    /// Two results differ in their values per cell.
    #[error(
        "the result of {subtask} has {values} values per cell, that of {first} has {first_values}; a grid \
         needs the same number in all"
    )]
    ValuesPerCell { subtask: String, values: u32, first: String, first_values: u32 },
    /// An image takes only one value per cell.
    #[error(
        "the results have {values} values per cell, an image takes 1; merge into grid:FILE.npy or grid:FILE.raw"
    )]
    ImageValues { values: u32 },
    /// A result holds an integer outside the range of a PGM image, 0 to 65535.
    #[error(
        "the result of {subtask} is {value} in cell {x}, {y}; an image holds integers from 0 to 65535: merge into grid:FILE.npy or grid:FILE.raw"
    )]
    ImageRange { subtask: String, x: u32, y: u32, value: f64 },
    /// Two results differ in their type.
    #[error(
        "the result of {subtask} is of type {dtype}, that of {first} of type {first_dtype}; a grid has one type"
    )]
    TypeMismatch { subtask: String, dtype: Dtype, first: String, first_dtype: Dtype },
    /// The subtask was not cut from a domain.
    #[error("{subtask} has no block of a domain; --merge grid needs --domain")]
    NoBlock { subtask: String },
    /// The subtask's block reaches outside the domain.
    #[error("the block of {subtask} reaches outside the domain")]
    BlockOutsideDomain { subtask: String },
    /// There is nothing to merge.
    #[error("there are no results to merge")]
    NoResults,
    /// The blocks do not cover the domain exactly.
    #[error("the blocks hold {found} effective cells, the domain has {need}")]
    Coverage {
        /// Effective cells of all blocks.
        found: u64,
        /// Effective cells of the domain.
        need: u64,
    },
    /// The grid is larger than a file can be.
    #[error("a grid of {nx} x {ny} cells with {bytes} bytes each is larger than a file can be")]
    TooLargeFile {
        nx: u32,
        ny: u32,
        /// Bytes per cell.
        bytes: usize,
    },
    /// The grid's shape does not fit into an `.npy` header.
    #[error(
        "a grid of {nx} x {ny} cells with {values} values of {dtype} each is larger than an .npy file can be"
    )]
    TooLarge { nx: u32, ny: u32, dtype: Dtype, values: u32 },
    /// The coordinates for a NetCDF file cannot be read.
    #[error("the coordinates in the domain's file cannot be read: {0}")]
    Coordinates(dc_domain::DomainError),
    #[error(
        "the result of {subtask} has the variables {own}, that of {first} has {its}; a grid needs the same in all"
    )]
    VariableMismatch { subtask: String, own: String, first: String, its: String },
    #[error(
        "the results of {subtask} and of {first} have other coordinates on the axis {axis}; a grid needs the same in all"
    )]
    AxisMismatch { subtask: String, first: String, axis: String },
    #[error("the results have text, and this format only numbers; merge into grid:FILE.nc")]
    Text,
    #[error("a cell has {values} values, and a GeoTIFF file at most 65,535 bands; merge into grid:FILE.nc")]
    Bands { values: usize },
    #[error("the results have the variables {variables}, and an array has one type; merge into grid:FILE.nc")]
    SeveralTypes { variables: String },
    #[error(
        "the names {names} do not fit the results, whose cells have {variables}: use their names, or give a new one for each in this order"
    )]
    Names { names: String, variables: String },
    /// A table would have too many columns.
    #[error(
        "the results name more than {max} columns, {subtask} the last; in a table each has the same few names"
    )]
    Columns { subtask: String, max: usize },
    /// A table needs the subtask's parameters, but the job record available here lacks its long lists.
    #[error(
        "the parameters of {subtask} are not known here: the scheduler keeps no lists of so large a job; merge into concat:FILE"
    )]
    NoParameters { subtask: String },
    /// A result is not text, as a table cell needs.
    #[error("the result of {subtask} is not text; a table takes text, or numbers with their type")]
    NoText { subtask: String },
    #[error("the result of {subtask} has {bytes} bytes, a table takes up to {max}; merge into concat:FILE")]
    LongText { subtask: String, bytes: u64, max: usize },
    /// A result is not an array, as a reduction needs.
    #[error("the result of {subtask} {why}; for an array its program must give a type, or an .npy file")]
    NoArray { subtask: String, why: String },
    /// Two results cannot be combined element by element, because their arrays differ in shape or type.
    #[error(
        "the result of {subtask} is {array}, that of {first} is {first_array}; all must have one shape and type"
    )]
    ArrayMismatch { subtask: String, array: String, first: String, first_array: String },
    /// The sum of an array element overflows the output's integer type.
    #[error(
        "the sum of value {at} (from 0) is {sum}, beyond the range of {dtype}; merge into mean:FILE, or let the kernel give f8"
    )]
    SumRange { at: u64, sum: i128, dtype: Dtype },
    /// The results' type cannot hold the fill value.
    #[error(transparent)]
    Fill(#[from] FillValueError),
    /// The merge's output file cannot be written.
    #[error(transparent)]
    Target(#[from] FileError),
}
