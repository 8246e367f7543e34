//! Opens the formats that have variables: NetCDF, Zarr, GeoTIFF and raw values.

use super::{netcdf4, raw, tiff, zarr};
use crate::dataset::UNPACKED_BYTES_MAX;
use crate::netcdf::{NETCDF_MAGIC, NetCdfHeader};
use crate::{ArrayDataset, DomainError, DomainSelection, GeoReference};
use dc_model::syntax::text::FileText;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// How many bytes are read from the start of a file to detect its format: enough for every signature, and for the
/// header of an ESRI grid.
const FORMAT_PREFIX_BYTES: u64 = 4096;

/// An open file with variables.
#[derive(Debug)]
pub(super) struct OpenDataset {
    pub data: Box<dyn ArrayDataset>,
    /// Whether the file is NetCDF or Zarr; other formats have a single variable, named by dc.
    pub is_netcdf: bool,
    pub map: Option<GeoReference>,
}

/// Opens a file with variables; `None` for other formats. `path` is `None` if the file is in memory only.
pub(super) fn open(
    file: &File,
    path: Option<&Path>,
    selection: &DomainSelection,
) -> Result<Option<OpenDataset>, DomainError> {
    let netcdf = |data: Box<dyn ArrayDataset>| Ok(Some(OpenDataset { data, is_netcdf: true, map: None }));
    if let Some(store) = path.filter(|path| zarr::is_store(path)) {
        return netcdf(Box::new(zarr::open(store)?));
    }
    let own = || file.try_clone().map_err(unreadable);
    if let Some(shape) = selection.variable.as_deref().and_then(raw::RawArrayShape::parse) {
        return Ok(Some(OpenDataset { data: Box::new(shape?.open(own()?)?), is_netcdf: false, map: None }));
    }
    match &read_first_bytes(file, FORMAT_PREFIX_BYTES)?[..] {
        prefix if prefix.starts_with(NETCDF_MAGIC) => netcdf(Box::new(ClassicNetCdfFile::open(own()?)?)),
        [0x89, b'H', b'D', b'F', ..] => netcdf(Box::new(netcdf4::open(file, path)?)),
        [b'I', b'I', b'*' | b'+', 0, ..] | [b'M', b'M', 0, b'*' | b'+', ..] => {
            let (data, map) = tiff::open(file, path, selection.indices.first().copied().unwrap_or(0))?;
            Ok(Some(OpenDataset { data, is_netcdf: false, map: Some(map) }))
        }
        _ => Ok(None),
    }
}

/// The first bytes of a file, as text.
pub(super) fn read_text_prefix(file: &File) -> Result<String, DomainError> {
    Ok(FileText::decode(&read_prefix(file)?).lossy().into_owned())
}

pub(super) fn read_prefix(file: &File) -> Result<Vec<u8>, DomainError> {
    read_first_bytes(file, FORMAT_PREFIX_BYTES)
}

/// Reads up to `limit` bytes from the start of the file, then rewinds it.
pub(super) fn read_first_bytes(mut file: &File, limit: u64) -> Result<Vec<u8>, DomainError> {
    let mut bytes = Vec::new();
    let rewind = |mut file: &File| io::Seek::rewind(&mut file);
    rewind(file).and_then(|()| (&mut file).take(limit).read_to_end(&mut bytes)).map_err(unreadable)?;
    rewind(file).map(|()| bytes).map_err(unreadable)
}

pub(super) fn unreadable(error: io::Error) -> DomainError {
    DomainError::Unreadable(match error.kind() {
        io::ErrorKind::UnexpectedEof => "the file is truncated: copy or download it again".to_owned(),
        _ => error.to_string(),
    })
}

/// Allocates a zeroed buffer whose size comes from a file; fails if that is too large, or memory is short.
pub(super) fn try_alloc_buffer(bytes: u64) -> Result<Vec<u8>, DomainError> {
    if bytes > UNPACKED_BYTES_MAX {
        return Err(DomainError::ChunksTooLarge { bytes });
    }
    let (mut all, len) = (Vec::new(), usize::try_from(bytes).unwrap_or(usize::MAX));
    all.try_reserve_exact(len).map_err(|_| DomainError::OutOfMemory { bytes })?;
    all.resize(len, 0);
    Ok(all)
}

/// Converts native-endian values to big-endian in place.
pub(super) fn to_big_endian(values: &mut [u8], size: usize) {
    if cfg!(target_endian = "little") && size > 1 {
        values.chunks_exact_mut(size).for_each(<[u8]>::reverse);
    }
}

/// A file of NetCDF's classic formats.
#[derive(Debug)]
struct ClassicNetCdfFile {
    file: File,
    header: NetCdfHeader,
    len_bytes: u64,
}

impl ClassicNetCdfFile {
    fn open(file: File) -> Result<Self, DomainError> {
        let len_bytes = file.metadata().map_err(unreadable)?.len();
        let mut limit = FORMAT_PREFIX_BYTES;
        loop {
            if let Some(mut header) = NetCdfHeader::parse(&read_first_bytes(&file, limit)?)? {
                header.infer_record_count(len_bytes);
                return Ok(Self { file, header, len_bytes });
            }
            if limit >= len_bytes {
                return Err(DomainError::NetCdfHeaderTruncated);
            }
            limit *= 4;
        }
    }
}

impl ArrayDataset for ClassicNetCdfFile {
    fn header(&self) -> &NetCdfHeader {
        &self.header
    }

    fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    fn read_at(&mut self, at: u64, out: &mut [u8]) -> Result<(), DomainError> {
        self.file.read_exact_at(out, at).map_err(unreadable)
    }
}

/// A file format that yields a variable's values in slabs (contiguous pieces) whose size it chooses itself.
pub(super) trait SlabSource: std::fmt::Debug {
    /// As [`ArrayDataset::has_default_fill_values`].
    const HAS_DEFAULT_FILL_VALUES: bool = false;

    /// Returns the slab that contains byte `at` of a variable: its starting offset and its big-endian values.
    fn read_slab(
        &mut self,
        header: &NetCdfHeader,
        variable: usize,
        at: u64,
    ) -> Result<(u64, Vec<u8>), DomainError>;

    /// As [`ArrayDataset::chunk_lengths`].
    fn chunk_lengths(&self, _header: &NetCdfHeader, _variable: usize) -> Option<Vec<u64>> {
        None
    }
}

/// Presents a [`SlabSource`] as a classic NetCDF file.
#[derive(Debug)]
pub(super) struct SlabDataset<S> {
    header: NetCdfHeader,
    len_bytes: u64,
    slabs: S,
    /// The last slab, and its position in the presented file.
    cached_slab: (u64, Vec<u8>),
}

impl<S: SlabSource> SlabDataset<S> {
    /// Presents `slabs` as a dataset with this header. No variable may have an axis of length 0.
    pub(super) fn new(mut header: NetCdfHeader, slabs: S) -> Self {
        let len_bytes = header.assign_offsets();
        Self { header, len_bytes, slabs, cached_slab: (0, Vec::new()) }
    }
}

impl<S: SlabSource> ArrayDataset for SlabDataset<S> {
    fn header(&self) -> &NetCdfHeader {
        &self.header
    }

    fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    fn has_default_fill_values(&self) -> bool {
        S::HAS_DEFAULT_FILL_VALUES
    }

    fn chunk_lengths(&self, variable: usize) -> Option<Vec<u64>> {
        self.slabs.chunk_lengths(&self.header, variable)
    }

    fn read_at(&mut self, mut at: u64, mut out: &mut [u8]) -> Result<(), DomainError> {
        let beyond = || unreadable(io::ErrorKind::UnexpectedEof.into());
        while !out.is_empty() {
            if at < self.cached_slab.0 || at - self.cached_slab.0 >= self.cached_slab.1.len() as u64 {
                let nth = self.header.variables.partition_point(|variable| variable.begin <= at);
                let nth = nth.checked_sub(1).ok_or_else(beyond)?;
                let variable = &self.header.variables[nth];
                if at - variable.begin >= self.header.value_bytes(variable) {
                    return Err(beyond());
                }
                self.cached_slab.1 = Vec::new();
                let (offset, values) = self.slabs.read_slab(&self.header, nth, at - variable.begin)?;
                self.cached_slab = (variable.begin + offset, values);
            }
            let there =
                self.cached_slab.1.get((at - self.cached_slab.0) as usize..).filter(|rest| !rest.is_empty());
            let count = io::Write::write(&mut out, there.ok_or_else(beyond)?).map_err(unreadable)?;
            at += count as u64;
        }
        Ok(())
    }
}
