//! Errors in a domain's file: one line each, with a remedy if it is not obvious.

use crate::netcdf;
use crate::npy::NpyHeaderError;
use dc_model::syntax::escape::escaped;

const SUPPORTED_FORMATS_TEXT: &str = "PBM, PGM, .npy, NetCDF, Zarr, GeoTIFF, ESRI ASCII grids, rows of numbers and the meshes of dc-inputs(7) are read, and raw values \
    with their shape and type, as in FILE:90x40,f4be";

/// Why bytes are not a valid domain.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DomainError {
    #[error("the file is empty; {SUPPORTED_FORMATS_TEXT}")]
    EmptyFile,
    #[error("no known format: it begins with \"{}\"; {SUPPORTED_FORMATS_TEXT}", begin.escape_ascii())]
    UnknownFormat {
        /// The file's first bytes, at most 4.
        begin: Vec<u8>,
    },
    /// A known format that is not supported.
    #[error("this is {what}, which dcrun does not read; {remedy}")]
    UnsupportedFormat {
        /// The format's name, with an article.
        what: &'static str,
        /// How to convert the file to a supported format.
        remedy: &'static str,
    },
    /// A colour or PAM image of the netpbm family.
    #[error("this is {what} (P{number}), not a PBM or PGM file; {tool} makes one of it")]
    OtherNetpbm {
        /// The digit after the P.
        number: char,
        /// The image type's name, with an article.
        what: &'static str,
        /// The command that converts the image.
        tool: &'static str,
    },
    /// The header ends before it is complete.
    #[error("the header ends before its {what}")]
    HeaderTruncated { what: &'static str },
    #[error("this NetCDF file is truncated within its header: copy or download it again")]
    NetCdfHeaderTruncated,
    /// Something in the header that is not a number.
    #[error("byte {at}: the header's {what} should be here, not '{}'", (*found).escape_ascii())]
    HeaderNumber { what: &'static str, at: usize, found: u8 },
    /// Something other than white space between the header and a raw raster.
    #[error("byte {at}: one white space should end the header, not '{}'", (*found).escape_ascii())]
    HeaderEnd { at: usize, found: u8 },
    /// A number in the header that overflows.
    #[error("the header's {what} is far too large")]
    HeaderOverflow { what: &'static str },
    /// A side of 0.
    #[error("a grid of {nx} × {ny} has no cells")]
    NoCells { nx: u64, ny: u64 },
    #[error("a grid of {nx} × {ny} is too large; {} is the longest side", super::GRID_SIDE_MAX)]
    GridTooLarge { nx: u64, ny: u64 },
    /// A maxval that PGM does not allow.
    #[error("maxval is {maxval}; PGM allows 1 to 65535")]
    InvalidMaxval { maxval: u64 },
    /// A binary raster that is too short.
    #[error("truncated: expected {expected} bytes after the header for a grid of {nx} × {ny}, found {found}")]
    Truncated {
        nx: u32,
        ny: u32,
        /// The expected length of the raster.
        expected: u64,
        /// Bytes after the header.
        found: u64,
    },
    /// A plain raster that is too short.
    #[error(
        "truncated: expected {expected} values for a grid of {nx} × {ny}, found {found} in the {bytes} bytes after the header"
    )]
    TooFewValues {
        nx: u32,
        ny: u32,
        /// The expected number of values.
        expected: u64,
        found: u64,
        /// Bytes after the header.
        bytes: u64,
    },
    /// Bytes after the raster.
    #[error(
        "bytes left after the grid of {nx} × {ny}: {extra}; are the sides in the header right? (one image a file)"
    )]
    TrailingBytes {
        nx: u32,
        ny: u32,
        /// Number of extra bytes.
        extra: u64,
    },
    /// An invalid byte in a plain raster.
    #[error("byte {at}: '{}' is not a valid {what} (cell {x}, {y})", (*found).escape_ascii())]
    InvalidRasterByte { what: &'static str, at: usize, found: u8, x: u64, y: u64 },
    /// A weight above the header's maxval.
    #[error("cell {x}, {y} is {value}, above the header's maxval {maxval}")]
    AboveMaxval {
        x: u64,
        y: u64,
        /// The cell's value; `u64::MAX` if it overflows.
        value: u64,
        maxval: u16,
    },
    /// A number of weights that differs from the number of cells.
    #[error("{expected} weights are wanted, {found} are there")]
    WeightCountMismatch { expected: u64, found: u64 },
    /// An invalid `.npy` header.
    #[error("the .npy file {0}")]
    Npy(#[from] NpyHeaderError),
    /// The array of an `.npy` file is not two-dimensional.
    #[error("the array of the .npy file has {axes} as its number of axes; a grid has 2, rows and columns")]
    NotTwoDimensional { axes: usize },
    /// An invalid NetCDF header.
    #[error("the NetCDF file {0}")]
    NetCdf(#[from] netcdf::NetCdfHeaderError),
    /// No variable could be selected.
    #[error("the NetCDF file {what}; give one as FILE:VARIABLE: {names}")]
    NoVariable {
        /// Why no variable could be selected, worded as the end of a sentence.
        what: String,
        /// Possible variables with their axes.
        names: String,
    },
    /// A variable's name that would be parsed as a condition or an index when the selection is read back.
    #[error(
        "the name of the variable {shown} looks like a condition; add one, as in FILE:{shown}:!=0",
        shown = escaped(name)
    )]
    AmbiguousVariableName { name: String },
    #[error("{variable} has {what}")]
    VariableAxes {
        /// The variable's name and axes.
        variable: String,
        /// Says whether the variable has too many or too few axes, and gives the remedy.
        what: String,
    },
    #[error(
        "{variable} would be cut along {axes}, and a domain is cut between places only, never within a time series \
         or a profile; give a variable with one value for each station or cell, or a mask as a .npy file"
    )]
    NoAxisInSpace { variable: String, axes: String },
    #[error(
        "{variable} would be cut along {axes}, which must stay whole; give a variable whose last two axes are \
         those of the map"
    )]
    MapAxesNotLast { variable: String, axes: String },
    #[error("{variable} has fewer axes than the {given} indices that were given")]
    TooManyIndices { variable: String, given: usize },
    #[error("index {index} is beyond the axis {axis} of length {length}; the first is 0")]
    IndexOutOfRange { axis: String, length: u64, index: u64 },
    /// The file ends before the values of a variable.
    #[error("truncated: the values of {} end at byte {end}, the file at {len_bytes}", escaped(variable))]
    VariableTruncated { variable: String, end: u64, len_bytes: u64 },
    /// A variable was named, but the file's format has none.
    #[error("a file of this format has no variables: leave out '{}'", escaped(given))]
    FormatHasNoVariables { given: String },
    /// The field has values of both signs, such as heights and depths, and no condition.
    #[error(
        "some values are below 0, others above, and none is missing: add a condition for the effective ones, such as ':<0', in quotes"
    )]
    MixedSigns,
    /// A token in an ESRI ASCII grid that is not a number.
    #[error("byte {at}: '{word}' is not a valid {what}")]
    InvalidToken { at: u64, word: String, what: &'static str },
    /// A value that is not a valid weight.
    #[error("cell {x}, {y} is {found}; a weight is a whole number from 0 to {}{remedy}", super::WEIGHT_MAX)]
    InvalidWeight {
        x: u32,
        y: u32,
        found: String,
        /// The remedy, or empty.
        remedy: &'static str,
    },
    /// The file is a mask, but weights were requested.
    #[error("this is a mask, and weights were asked for: leave out weights:")]
    NoWeights,
    /// The message of a library or of the system, with the remedy.
    #[error("{0}")]
    Unreadable(String),
    #[error("as a METIS graph: line {line}: {what}")]
    Graph { line: usize, what: String },
    #[error("as rows of numbers: line {line}: {what}")]
    TextGrid { line: usize, what: String },
    #[error(
        "{limit} of the packed variable {variable} has floats, so it may mean packed or unpacked values: give it the \
         packed type, or remove it by ncatted -a {limit},{variable},d,, FILE"
    )]
    PackedLimits { limit: String, variable: String },
    /// Invalid mesh connectivity, or a request that a mesh cannot meet.
    #[error("{0}")]
    Mesh(String),
    /// The sum of the weights overflows.
    #[error("the weights of all cells together are above {}", u64::MAX)]
    CostOverflow,
    #[error("no memory for the {bytes} bytes that the grid takes")]
    OutOfMemory { bytes: u64 },
    #[error("it is stored in {count} chunks, and dc reads up to {max}: write it with larger chunks")]
    TooManyChunks { count: u64, max: u64 },
    #[error("it has {count} values, and dc reads up to {max}: give a variable with fewer levels")]
    TooManyValues { count: u64, max: u64 },
    #[error(
        "{bytes} bytes of it would be unpacked at once, which is too much: write it with smaller chunks or tiles"
    )]
    ChunksTooLarge { bytes: u64 },
    #[error("the domain is empty: none of its {nx} × {ny} cells is effective (in a PBM 1 is effective)")]
    Empty { nx: u32, ny: u32 },
}
