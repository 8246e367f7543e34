//! Zarr stores of the formats 2 and 3 in a directory, presented as NetCDF. An array in a group is called `GROUP/NAME`.
//!
//! The libnetcdf and GDAL of current distributions do not read format 3, so dc finds the chunks itself.

mod array;
mod attributes;
mod codecs;
mod metadata;

use super::datasets::{SlabDataset, SlabSource};
use crate::DomainError;
use crate::netcdf::{NetCdfAttribute, NetCdfDimension, NetCdfHeader, NetCdfType, NetCdfVariable, pad_texts};
use array::ZarrArray;
use dc_model::job::{ContentHash, FileIdentity};
use dc_model::syntax::escape::escaped;
use dc_sys::files::{FileError, FileOp};
use metadata::{ElementType, Node};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

/// Nesting limit for directories, which may contain each other by links.
const DEPTH_MAX: usize = 16;

#[derive(Debug, thiserror::Error)]
enum ZarrError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Domain(#[from] DomainError),
    #[error("its Zarr metadata has no valid {0}: write or copy the store again")]
    Metadata(&'static str),
    #[error("a chunk is damaged: write or copy the store again")]
    DamagedChunk,
    #[error("dc does not read the Zarr codec {}: write the store by xarray's drop_encoding().to_zarr()", escaped(.0))]
    Codec(String),
}

impl ZarrError {
    fn in_node(self, name: &str) -> DomainError {
        match name {
            "" => DomainError::Unreadable(self.to_string()),
            _ => DomainError::Unreadable(format!("{}: {self}", escaped(name))),
        }
    }
}

/// Whether `path` is the directory of a group or an array.
pub(super) fn is_store(path: &Path) -> bool {
    ["zarr.json", ".zgroup", ".zarray"].iter().any(|name| path.join(name).is_file())
}

/// Identifies a store by the names and contents of its files.
pub(super) fn identify(path: &Path) -> Result<FileIdentity, FileError> {
    let mut hasher = Xxh3::new();
    let mut len_bytes = 0;
    let mut waiting = vec![(path.to_owned(), 0)];
    while let Some((entry, depth)) = waiting.pop() {
        if entry.is_file() {
            let file = dc_sys::hash::identify_file(&entry)?;
            hasher.update(entry.strip_prefix(path).unwrap_or(&entry).as_os_str().as_bytes());
            hasher.update(&file.hash.0.to_le_bytes());
            len_bytes += file.len_bytes;
        } else if entry.is_dir() && depth < DEPTH_MAX {
            let entries =
                sorted_entries(&entry).map_err(|error| FileError::io(FileOp::Read, &entry, error))?;
            waiting.extend(entries.into_iter().map(|inner| (inner, depth + 1)));
        }
    }
    Ok(FileIdentity { path: path.to_owned(), len_bytes, hash: ContentHash(hasher.digest128()) })
}

fn sorted_entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut entries = Vec::new();
    for entry in directory.read_dir()? {
        entries.push(entry?.path());
    }
    entries.sort();
    Ok(entries)
}

#[derive(Debug)]
enum Values {
    Numbers(ZarrArray),
    /// Texts, padded to one length.
    Labels(Vec<u8>),
}

/// The values of each variable of the header.
#[derive(Debug)]
pub(super) struct ZarrStore(Vec<Values>);

pub(super) fn open(path: &Path) -> Result<SlabDataset<ZarrStore>, DomainError> {
    let mut header = NetCdfHeader::new([]);
    let mut store = ZarrStore(Vec::new());
    store.add_node(path, "", &mut header)?;
    Ok(SlabDataset::new(header, store))
}

impl ZarrStore {
    fn add_node(&mut self, path: &Path, name: &str, header: &mut NetCdfHeader) -> Result<(), DomainError> {
        let node = Node::read(path).map_err(|error| error.in_node(name))?;
        if node.is_array() {
            let name = if name.is_empty() { "values" } else { name };
            return self.add_array(path, name, &node, header).map_err(|error| error.in_node(name));
        }
        if name.is_empty() {
            header.attributes = attributes::convert(node.attributes(), NetCdfType::Double);
        }
        for entry in sorted_entries(path).map_err(|error| ZarrError::from(error).in_node(name))? {
            if is_store(&entry) && name.matches('/').count() < DEPTH_MAX {
                let inner = Path::new(name).join(entry.file_name().unwrap_or_default());
                self.add_node(&entry, &inner.to_string_lossy(), header)?;
            }
        }
        Ok(())
    }

    /// Adds an array of numbers or a list of labels. Other arrays and empty ones are left out.
    fn add_array(
        &mut self,
        path: &Path,
        name: &str,
        node: &Node,
        header: &mut NetCdfHeader,
    ) -> Result<(), ZarrError> {
        let Some(layout) = node.layout()? else { return Ok(()) };
        let mut axes = node.axes()?;
        let element = layout.element;
        let array = ZarrArray::new(path, layout);
        let kind = match element {
            ElementType::Number(kind) => kind,
            _ => NetCdfType::Char,
        };
        let mut variable =
            NetCdfVariable::new(name, kind, Vec::new(), attributes::convert(node.attributes(), kind));
        if kind == NetCdfType::Char {
            let Some(labels) = array.read_labels()? else { return Ok(()) };
            let (bytes, width) = pad_texts(&labels);
            axes.push(NetCdfDimension { name: format!("string{width}"), length: width });
            variable.attributes.retain(|attribute| !attribute.name.starts_with('_'));
            variable.attributes.push(NetCdfAttribute::text_encoding());
            self.0.push(Values::Labels(bytes));
        } else {
            self.0.push(Values::Numbers(array));
        }
        for axis in axes {
            let known = header.dimensions.iter().position(|known| *known == axis);
            variable.dimensions.push(known.unwrap_or(header.dimensions.len()));
            if known.is_none() {
                header.dimensions.push(axis);
            }
        }
        header.variables.push(variable);
        Ok(())
    }
}

impl SlabSource for ZarrStore {
    fn read_slab(
        &mut self,
        header: &NetCdfHeader,
        nth: usize,
        at: u64,
    ) -> Result<(u64, Vec<u8>), DomainError> {
        let variable = &header.variables[nth];
        match &mut self.0[nth] {
            Values::Labels(bytes) => Ok((0, bytes.clone())),
            Values::Numbers(array) => {
                array.read_row(variable.kind, at).map_err(|error| error.in_node(&variable.name))
            }
        }
    }

    fn chunk_lengths(&self, _: &NetCdfHeader, nth: usize) -> Option<Vec<u64>> {
        match &self.0[nth] {
            Values::Labels(_) => None,
            Values::Numbers(array) => Some(array.chunk_lengths().to_vec()),
        }
    }
}
