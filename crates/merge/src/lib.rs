//! Merges the committed results of a job: concatenated, onto the grid that they were cut from, into a table, or
//! element by element into one array. Every result is verified on the way; the target appears complete or not at
//! all. This crate does not use MPI.

mod check;
mod concat;
mod content;
mod encoding;
mod error;
mod fill;
mod geotiff;
mod grid;
mod grid_file;
mod listing;
mod netcdf;
pub mod npy;
mod part;
mod planes;
mod reduce;
mod reorder;
mod sample;
mod table;
#[cfg(test)]
mod test_spool;
mod unusable;
pub mod value;
mod walk;

pub use dc_spool::result::{Dtype, Layout};

pub use check::{IndexCheckError, IndexCheckReport, check_index_grid};
pub use concat::{concat, concat_into};
pub use encoding::{GridFormat, ImageScale};
pub use error::MergeError;
pub use fill::{FillValue, FillValueError};
pub use geotiff::GeoTiffOutput;
pub use grid::{GridMergeReport, merge_grid, merge_grid_into, merge_partial_grid};
pub use listing::{RESULT_LISTING_HEADER, ResultListing, ResultStreamError, list_results, stream_results};
pub use netcdf::NetCdfOutput;
pub use part::MergePart;
pub use reduce::{ReductionOp, ReductionReport, reduce};
pub use sample::check_sample;
pub use table::{SubtaskTableRow, TableMergeInput, stream_table, table};
pub use unusable::unusable_results;
