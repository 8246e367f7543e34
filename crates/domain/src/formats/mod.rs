//! Decoders for the file formats of grids: ESRI ASCII, NetCDF, netpbm, .npy and rows of numbers.

pub(super) mod esri;
pub(super) mod netcdf;
pub(super) mod netpbm;
pub(super) mod npy;
pub(super) mod text_grid;
pub(super) mod unsupported;
