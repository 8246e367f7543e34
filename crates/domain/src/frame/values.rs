//! Reads the values of a layout's variables, in the types that the new file has.

use super::{NetCdfOutputLayout, OutputVariableSource};
use crate::dataset::READ_CHUNK_BYTES;
use crate::netcdf::{NetCdfAttribute, NetCdfType};
use crate::{ArrayDataset, DomainError};

/// Doubles hold all integers below this.
const EXACT_INTEGER_LIMIT: f64 = (1u64 << 53) as f64;

impl NetCdfOutputLayout {
    /// Passes the encoded values of a variable to `take`. `source` is the domain's file.
    ///
    /// # Errors
    /// When that cannot be read.
    pub fn for_each_chunk(
        &self,
        variable: usize,
        source: &mut Option<Box<dyn ArrayDataset>>,
        take: &mut dyn FnMut(&[u8]),
    ) -> Result<(), DomainError> {
        match (&self.sources[variable], source) {
            (OutputVariableSource::Values(values), _) => {
                let mut left = self.header.value_bytes(&self.header.variables[variable]);
                let piece = values.repeat((READ_CHUNK_BYTES.min(left) as usize / values.len().max(1)).max(1));
                while left > 0 && !piece.is_empty() {
                    take(&piece[..left.min(piece.len() as u64) as usize]);
                    left = left.saturating_sub(piece.len() as u64);
                }
                Ok(())
            }
            (_, source) => {
                source.iter_mut().try_for_each(|source| self.copy_chunks(variable, &mut **source, take))
            }
        }
    }

    fn copy_chunks(
        &self,
        variable: usize,
        source: &mut dyn ArrayDataset,
        take: &mut dyn FnMut(&[u8]),
    ) -> Result<(), DomainError> {
        let OutputVariableSource::InDomainFile { kind, begin, chunk_bytes, chunks, distance } =
            self.sources[variable]
        else {
            return Ok(());
        };
        let (new_kind, mut converted) = (self.header.variables[variable].kind, Vec::new());
        for begin in (0..chunks).map(|nth| begin.saturating_add(nth.saturating_mul(distance))) {
            for at in (0..chunk_bytes).step_by(READ_CHUNK_BYTES as usize) {
                let mut piece = vec![0; (chunk_bytes - at).min(READ_CHUNK_BYTES) as usize];
                source.read_at(begin.saturating_add(at), &mut piece)?;
                converted.clear();
                for value in piece.chunks_exact(kind.bytes().into()).filter(|_| kind != new_kind) {
                    new_kind.encode_number(kind.decode_number(value), &mut converted);
                }
                take(if kind == new_kind { &piece } else { &converted });
            }
        }
        Ok(())
    }

    /// The values of a variable, unpacked.
    ///
    /// # Errors
    /// When the domain's file cannot be read.
    pub fn read_numbers(
        &self,
        nth: usize,
        source: &mut Option<Box<dyn ArrayDataset>>,
    ) -> Result<Vec<f64>, DomainError> {
        let (variable, mut all) = (&self.header.variables[nth], Vec::new());
        let number = |name| variable.attribute(name).and_then(|it| it.numbers().next());
        let (scale, offset) = (number("scale_factor").unwrap_or(1.0), number("add_offset").unwrap_or(0.0));
        self.for_each_chunk(nth, source, &mut |chunk| {
            let values = chunk.chunks_exact(variable.kind.bytes().into());
            all.extend(values.map(|value| variable.kind.decode_number(value) * scale + offset));
        })?;
        Ok(all)
    }

    /// The values of a variable of the domain's file that has plain integers; none for other variables.
    ///
    /// # Errors
    /// When that file cannot be read.
    pub fn read_integers(
        &mut self,
        nth: usize,
        source: &mut dyn ArrayDataset,
    ) -> Result<Vec<i128>, DomainError> {
        let (OutputVariableSource::InDomainFile { kind, .. }, mut all) =
            (self.sources[nth].clone(), Vec::new())
        else {
            return Ok(Vec::new());
        };
        let is_packed = ["scale_factor", "add_offset"]
            .iter()
            .any(|it| self.header.variables[nth].attribute(it).is_some());
        if is_packed || matches!(kind, NetCdfType::Float | NetCdfType::Double) {
            return Ok(all);
        }
        let decode = |value: &[u8]| match (kind, value.try_into()) {
            (NetCdfType::Int64, Ok(bytes)) => i64::from_be_bytes(bytes).into(),
            (_, Ok(bytes)) => u64::from_be_bytes(bytes).into(),
            _ => kind.decode_number(value) as i128,
        };
        let new_kind = std::mem::replace(&mut self.header.variables[nth].kind, kind);
        let read = self.copy_chunks(nth, source, &mut |chunk| {
            all.extend(chunk.chunks_exact(kind.bytes().into()).map(decode))
        });
        self.header.variables[nth].kind = new_kind;
        read.map(|()| all)
    }

    /// Copied integers of a type that CDF-1 lacks are doubles at first. This gives them 32 bits where they fit, because
    /// indices must be integers, and their own type where doubles would round them.
    ///
    /// # Errors
    /// When the domain's file cannot be read.
    pub fn choose_integer_types(&mut self, source: &mut dyn ArrayDataset) -> Result<(), DomainError> {
        for nth in 0..self.sources.len() {
            let OutputVariableSource::InDomainFile { kind, .. } = self.sources[nth] else { continue };
            if kind.is_classic() {
                continue;
            }
            let fill = self.header.variables[nth].attribute("_FillValue").and_then(|it| it.numbers().next());
            let mut largest = 0.0_f64;
            self.copy_chunks(nth, source, &mut |chunk| {
                let (doubles, _) = chunk.as_chunks::<8>();
                let values = doubles.iter().map(|value| NetCdfType::Double.decode_number(value));
                largest =
                    values.filter(|value| Some(*value) != fill).fold(largest, |most, it| most.max(it.abs()));
            })?;
            let variable = &mut self.header.variables[nth];
            variable.kind = match largest {
                _ if largest < f64::from(i32::MAX) => NetCdfType::Int,
                _ if largest < EXACT_INTEGER_LIMIT => NetCdfType::Double,
                _ => kind,
            };
            for attribute in variable.attributes.iter_mut().filter(|it| it.name == "_FillValue") {
                *attribute = NetCdfAttribute::from_typed_numbers(&attribute.name, variable.kind, fill);
            }
        }
        Ok(())
    }
}
