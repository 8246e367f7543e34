//! Reads a domain's file in chunks: a mask of a billion booleans needs memory only for its bits.

use super::{Domain, DomainError, Meaning, Selection, esri, netcdf_domain, netpbm, npy_domain};
use crate::netcdf::MAGIC as NETCDF;
use crate::npy::MAGIC as NPY;

/// Number of leading bytes that determine the format.
const BEGIN_BYTES: usize = 32;

/// Builds a domain from the chunks of a file.
#[derive(Debug)]
pub struct DomainReader {
    meaning: Meaning,
    selection: Selection,
    len_bytes: u64,
    state: State,
}

#[derive(Debug)]
enum State {
    /// The first bytes: the format is still unknown.
    Begin(Vec<u8>),
    /// All bytes so far of a format that is read as a whole.
    Whole(Vec<u8>),
    Npy(Box<npy_domain::Decoder>),
    NetCdf(Box<netcdf_domain::Decoder>),
    Esri(Box<esri::Decoder>),
}

impl DomainReader {
    /// Creates a reader for a file of `len_bytes` in total. That length is compared with the header before anything is
    /// allocated.
    #[must_use]
    pub fn new(meaning: Meaning, selection: Selection, len_bytes: u64) -> Self {
        Self { meaning, selection, len_bytes, state: State::Begin(Vec::new()) }
    }

    /// Processes the next bytes.
    ///
    /// # Errors
    /// The first error that can be detected so far.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), DomainError> {
        match &mut self.state {
            State::Begin(begin) => {
                let missing = BEGIN_BYTES - begin.len();
                let (now, later) = bytes.split_at_checked(missing).unwrap_or((bytes, &[]));
                begin.extend_from_slice(now);
                if now.len() < missing {
                    return Ok(());
                }
                self.begin()?;
                self.push(later)
            }
            State::Whole(whole) => {
                whole.extend_from_slice(bytes);
                Ok(())
            }
            State::Npy(decoder) => decoder.push(bytes),
            State::NetCdf(decoder) => decoder.push(bytes),
            State::Esri(decoder) => decoder.push(bytes),
        }
    }

    /// Returns the domain, after the last bytes, and the selection completed by the name of the variable.
    ///
    /// # Errors
    /// Errors that concern the file as a whole.
    pub fn finish(mut self) -> Result<(Domain, Selection), DomainError> {
        if let State::Begin(_) = self.state {
            self.begin()?;
        }
        let domain = match self.state {
            State::Begin(_) => return Err(DomainError::NoBytes),
            State::NetCdf(decoder) => return decoder.finish(),
            State::Whole(bytes) => netpbm::read(bytes, self.meaning, self.selection.condition),
            State::Npy(decoder) => decoder.finish(),
            State::Esri(decoder) => decoder.finish(),
        }?;
        Ok((domain, self.selection))
    }

    fn begin(&mut self) -> Result<(), DomainError> {
        let State::Begin(begin) = &mut self.state else { return Ok(()) };
        let begin = std::mem::take(begin);
        let (meaning, condition, len_bytes) = (self.meaning, self.selection.condition, self.len_bytes);
        if begin.starts_with(NETCDF) {
            let selection = self.selection.clone();
            self.state = State::NetCdf(Box::new(netcdf_domain::Decoder::new(meaning, selection, len_bytes)));
            return self.push(&begin);
        }
        self.state = if begin.starts_with(NPY) {
            State::Npy(Box::new(npy_domain::Decoder::new(meaning, condition, len_bytes)))
        } else if let Some(encoding) = esri::encoding(&begin) {
            State::Esri(Box::new(esri::Decoder::new(meaning, condition, encoding, len_bytes)))
        } else {
            netpbm::check_magic(&begin)?;
            let mut whole = Vec::new();
            let len = usize::try_from(len_bytes).unwrap_or(usize::MAX);
            whole.try_reserve_exact(len).map_err(|_| DomainError::Memory { bytes: len_bytes })?;
            State::Whole(whole)
        };
        if self.selection.variable.is_some() || !self.selection.at.is_empty() {
            return Err(DomainError::NoVariables { given: self.selection.to_string() });
        }
        self.push(&begin)
    }
}
