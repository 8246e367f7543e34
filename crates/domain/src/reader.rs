//! Reads a domain's file in chunks: a mask of a billion booleans needs memory only for its bits.

use super::{CellInterpretation, Domain, DomainError, DomainSelection};
use crate::formats::{esri, netcdf, netpbm, npy};
use crate::netcdf::NETCDF_MAGIC;
use crate::npy::NPY_MAGIC;

/// Number of leading bytes that determine the format.
const FORMAT_DETECTION_BYTES: usize = 32;

/// Builds a domain from the chunks of a file.
#[derive(Debug)]
pub struct DomainReader {
    meaning: CellInterpretation,
    selection: DomainSelection,
    len_bytes: u64,
    state: DomainReaderState,
}

#[derive(Debug)]
enum DomainReaderState {
    /// The first bytes: the format is still unknown.
    Detecting(Vec<u8>),
    /// All bytes so far of a format that is read as a whole.
    Buffering(Vec<u8>),
    Npy(Box<npy::NpyDecoder>),
    NetCdf(Box<netcdf::NetCdfDecoder>),
    Esri(Box<esri::EsriDecoder>),
}

impl DomainReader {
    /// Creates a reader for a file of `len_bytes` in total. That length is compared with the header before anything is
    /// allocated.
    #[must_use]
    pub fn new(meaning: CellInterpretation, selection: DomainSelection, len_bytes: u64) -> Self {
        Self { meaning, selection, len_bytes, state: DomainReaderState::Detecting(Vec::new()) }
    }

    /// Processes the next bytes of the domain's file.
    ///
    /// # Errors
    /// The first error that can be detected so far.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), DomainError> {
        match &mut self.state {
            DomainReaderState::Detecting(begin) => {
                let missing = FORMAT_DETECTION_BYTES - begin.len();
                let (now, later) = bytes.split_at_checked(missing).unwrap_or((bytes, &[]));
                begin.extend_from_slice(now);
                if now.len() < missing {
                    return Ok(());
                }
                self.detect_format()?;
                self.push(later)
            }
            DomainReaderState::Buffering(whole) => {
                whole.extend_from_slice(bytes);
                Ok(())
            }
            DomainReaderState::Npy(decoder) => decoder.push(bytes),
            DomainReaderState::NetCdf(decoder) => decoder.push(bytes),
            DomainReaderState::Esri(decoder) => decoder.push(bytes),
        }
    }

    /// Returns the domain once the whole file has been pushed, with the selection completed by the variable's name.
    ///
    /// # Errors
    /// Errors that concern the file as a whole.
    pub fn finish(mut self) -> Result<(Domain, DomainSelection), DomainError> {
        if let DomainReaderState::Detecting(_) = self.state {
            self.detect_format()?;
        }
        let domain = match self.state {
            DomainReaderState::Detecting(_) => return Err(DomainError::EmptyFile),
            DomainReaderState::NetCdf(decoder) => return decoder.finish(),
            DomainReaderState::Buffering(bytes) => {
                netpbm::read_netpbm(bytes, self.meaning, self.selection.condition)
            }
            DomainReaderState::Npy(decoder) => decoder.finish(),
            DomainReaderState::Esri(decoder) => decoder.finish(),
        }?;
        Ok((domain, self.selection))
    }

    fn detect_format(&mut self) -> Result<(), DomainError> {
        let DomainReaderState::Detecting(begin) = &mut self.state else { return Ok(()) };
        let begin = std::mem::take(begin);
        let (meaning, condition, len_bytes) = (self.meaning, self.selection.condition, self.len_bytes);
        if begin.starts_with(NETCDF_MAGIC) {
            let selection = self.selection.clone();
            self.state = DomainReaderState::NetCdf(Box::new(netcdf::NetCdfDecoder::new(
                meaning, selection, len_bytes,
            )));
            return self.push(&begin);
        }
        self.state = if begin.starts_with(NPY_MAGIC) {
            DomainReaderState::Npy(Box::new(npy::NpyDecoder::new(meaning, condition, len_bytes)))
        } else if let Some(encoding) = esri::detect_esri_encoding(&begin) {
            DomainReaderState::Esri(Box::new(esri::EsriDecoder::new(meaning, condition, encoding, len_bytes)))
        } else {
            netpbm::check_magic(&begin)?;
            let mut whole = Vec::new();
            let len = usize::try_from(len_bytes).unwrap_or(usize::MAX);
            whole.try_reserve_exact(len).map_err(|_| DomainError::OutOfMemory { bytes: len_bytes })?;
            DomainReaderState::Buffering(whole)
        };
        if self.selection.variable.is_some() || !self.selection.indices.is_empty() {
            return Err(DomainError::FormatHasNoVariables { given: self.selection.to_string() });
        }
        self.push(&begin)
    }
}
