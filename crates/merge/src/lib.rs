//! Merges the committed results of a job: concatenated, onto the grid that they were cut from, into a table, or
//! element by element into one array. Every result is verified on the way; the target appears complete or not at
//! all. This crate does not use MPI.

mod check;
mod concat;
mod content;
mod error;
mod fill;
mod form;
mod grid;
mod listing;
mod netcdf;
pub mod npy;
mod out;
mod part;
mod reduce;
mod table;
#[cfg(test)]
mod test_spool;
mod unfit;
pub mod value;
mod walk;

pub use dc_spool::result::{Dtype, Layout};

pub use check::{CheckError, IndexReport, check_index};
pub use concat::{concat, concat_into};
pub use error::MergeError;
pub use fill::{Fill, FillError};
pub use form::{Format, Scale};
pub use grid::{GridReport, grid, grid_into, grid_of_some};
pub use listing::{COLUMNS, Listing, StreamError, list, stream};
pub use netcdf::NetCdf;
pub use part::Part;
pub use reduce::{Reduction, ReductionReport, reduce};
pub use table::{Row, Sheet, stream_table, table};
pub use unfit::unfit;
