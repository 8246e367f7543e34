//! Decoders for the file formats of grids: ESRI ASCII, NetCDF, netpbm and .npy.

pub(super) mod esri;
pub(super) mod netcdf;
pub(super) mod netpbm;
pub(super) mod npy;
pub(super) mod unsupported;
