//! Encodes a NetCDF header, and assigns the file offsets of its variables.

use super::decode::{ATTRIBUTES_TAG, DIMENSIONS_TAG, VARIABLES_TAG};
use super::{NETCDF_MAGIC, NetCdfAttribute, NetCdfHeader, NetCdfType, NetCdfVersion};

/// The longest dimension, and the largest variable before the last, that CDF-2 has room for.
const CDF2_LENGTH_MAX: u64 = i32::MAX as u64 - 3;
const CDF2_VARIABLE_BYTES_MAX: u64 = u32::MAX as u64 - 3;

impl NetCdfHeader {
    /// Chooses the oldest NetCDF version that supports the header's sizes and types, and assigns the variables' file
    /// offsets. Returns the file's length. Only for a header without record variables.
    pub fn choose_version_and_offsets(&mut self) -> u64 {
        let before = self.variables.split_last().map_or(&[][..], |(_, before)| before);
        let attributes = self.variables.iter().flat_map(|variable| &variable.attributes);
        let mut kinds = attributes.chain(&self.attributes).map(|attribute| attribute.kind);
        let is_new = |kind: NetCdfType| !kind.is_classic();
        let needs_data64 = self.dimensions.iter().any(|dimension| dimension.length > CDF2_LENGTH_MAX)
            || before.iter().any(|variable| self.value_bytes(variable) > CDF2_VARIABLE_BYTES_MAX)
            || self.variables.iter().any(|variable| is_new(variable.kind))
            || kinds.any(is_new);
        self.version = if needs_data64 { NetCdfVersion::Data64 } else { NetCdfVersion::Classic };
        let length = self.assign_offsets();
        if needs_data64 || length <= CDF2_LENGTH_MAX {
            return length;
        }
        self.version = NetCdfVersion::Offset64;
        self.assign_offsets()
    }

    /// Assigns each variable's file offset: behind the header, record variables last, each at a multiple of 4 bytes.
    /// Returns the offset of the first record; without record variables it is the file's length.
    pub fn assign_offsets(&mut self) -> u64 {
        let begin = self.encode().len() as u64;
        let first_record = self.assign_offsets_from(false, begin);
        self.assign_offsets_from(true, first_record);
        first_record
    }

    /// Assigns file offsets from `at` on to the record variables (if `has_records`) or to the others. Returns the
    /// offset after them.
    fn assign_offsets_from(&mut self, has_records: bool, mut at: u64) -> u64 {
        let sizes: Vec<_> =
            self.variables.iter().map(|v| (self.is_record_variable(v), self.value_bytes(v))).collect();
        for (variable, (is_record, bytes)) in self.variables.iter_mut().zip(sizes) {
            if is_record == has_records {
                variable.begin = at;
                at = at.saturating_add(bytes).saturating_add(3) & !3;
            }
        }
        at
    }

    /// Encodes the header. The length does not depend on the variables' offsets.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut w = NetCdfHeaderWriter { bytes: NETCDF_MAGIC.to_vec(), version: self.version };
        w.bytes.push(self.version as u8);
        w.size(self.records.unwrap_or(u64::MAX));
        w.list(DIMENSIONS_TAG, &self.dimensions, |w, dimension| {
            w.name(&dimension.name);
            w.size(dimension.length);
        });
        w.write_attributes(&self.attributes);
        w.list(VARIABLES_TAG, &self.variables, |w, variable| {
            w.name(&variable.name);
            w.size(variable.dimensions.len() as u64);
            variable.dimensions.iter().for_each(|at| w.size(*at as u64));
            w.write_attributes(&variable.attributes);
            w.u32(variable.kind as u32);
            w.size(self.value_bytes(variable).saturating_add(3) & !3);
            match self.version {
                NetCdfVersion::Classic => w.u32(variable.begin as u32),
                _ => w.bytes.extend(variable.begin.to_be_bytes()),
            }
        });
        w.bytes
    }
}

struct NetCdfHeaderWriter {
    bytes: Vec<u8>,
    version: NetCdfVersion,
}

impl NetCdfHeaderWriter {
    fn write_attributes(&mut self, attributes: &[NetCdfAttribute]) {
        self.list(ATTRIBUTES_TAG, attributes, |w, attribute| {
            w.name(&attribute.name);
            w.u32(attribute.kind as u32);
            w.size(attribute.bytes.len() as u64 / u64::from(attribute.kind.bytes()));
            w.write_padded(&attribute.bytes);
        });
    }

    fn list<T>(&mut self, tag: u32, all: &[T], mut one: impl FnMut(&mut Self, &T)) {
        self.u32(if all.is_empty() { 0 } else { tag });
        self.size(all.len() as u64);
        all.iter().for_each(|item| one(self, item));
    }

    fn name(&mut self, name: &str) {
        self.size(name.len() as u64);
        self.write_padded(name.as_bytes());
    }

    fn write_padded(&mut self, bytes: &[u8]) {
        self.bytes.extend(bytes);
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }

    /// Writes a count, a length or an index. Values beyond 32 bits are written as `u32::MAX`, as the format requires
    /// for the size of large variables.
    fn size(&mut self, size: u64) {
        match self.version {
            NetCdfVersion::Data64 => self.bytes.extend(size.to_be_bytes()),
            _ => self.u32(u32::try_from(size).unwrap_or(u32::MAX)),
        }
    }

    fn u32(&mut self, number: u32) {
        self.bytes.extend(number.to_be_bytes());
    }
}
