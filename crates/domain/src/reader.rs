//! Reads a domain's file in chunks: a mask of a billion booleans needs memory only for its bits.

use super::{CellCondition, CellInterpretation, Domain, DomainError, DomainSelection};
use crate::formats::{esri, netcdf, netpbm, npy, text_grid};
use crate::netcdf::NETCDF_MAGIC;
use crate::npy::NPY_MAGIC;
use dc_model::syntax::text::FileText;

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
    /// All bytes so far of an image, which is read as a whole.
    Image(Vec<u8>),
    /// All bytes so far of a text that is decoded before it is read.
    Text(Vec<u8>),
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
            DomainReaderState::Image(whole) | DomainReaderState::Text(whole) => {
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
            DomainReaderState::Text(bytes) => read_text(&bytes, self.meaning, self.selection.condition),
            DomainReaderState::Image(bytes) => {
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
        } else if esri::is_format_of(&begin) {
            DomainReaderState::Esri(Box::new(esri::EsriDecoder::new(meaning, condition, len_bytes)))
        } else {
            let text = FileText::decode(&begin).lossy();
            let is_marked_image = !begin.starts_with(b"P") && is_plain_image(&text);
            let is_text =
                is_marked_image || esri::is_format_of(text.as_bytes()) || text_grid::may_begin(&text);
            if !is_text {
                netpbm::check_magic(&begin)?;
            }
            let mut whole = Vec::new();
            let len = usize::try_from(len_bytes).unwrap_or(usize::MAX);
            whole.try_reserve_exact(len).map_err(|_| DomainError::OutOfMemory { bytes: len_bytes })?;
            if is_text { DomainReaderState::Text(whole) } else { DomainReaderState::Image(whole) }
        };
        if self.selection.variable.is_some() || !self.selection.indices.is_empty() {
            return Err(DomainError::FormatHasNoVariables { given: self.selection.to_string() });
        }
        self.push(&begin)
    }
}

fn is_plain_image(text: &str) -> bool {
    text.starts_with("P1") || text.starts_with("P2")
}

fn read_text(
    bytes: &[u8],
    meaning: CellInterpretation,
    condition: Option<CellCondition>,
) -> Result<Domain, DomainError> {
    let text = FileText::decode(bytes).lossy();
    if is_plain_image(&text) {
        return netpbm::read_netpbm(text.into_owned().into_bytes(), meaning, condition);
    }
    if !esri::is_format_of(text.as_bytes()) {
        return text_grid::read(&text, meaning, condition);
    }
    let mut decoder = esri::EsriDecoder::new(meaning, condition, text.len() as u64);
    decoder.push(text.as_bytes())?;
    decoder.finish()
}
