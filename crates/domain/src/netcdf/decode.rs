//! Reads a header from the first bytes of a file. Nothing is allocated by a count alone: each entry must be
//! there before it takes memory.

use super::{
    NETCDF_MAGIC, NetCdfAttribute, NetCdfDimension, NetCdfHeader, NetCdfHeaderError, NetCdfType,
    NetCdfVariable, NetCdfVersion,
};

/// The maximum size of a NetCDF header, in bytes; files of hundreds of variables have some tens of kilobytes.
pub const HEADER_BYTES_MAX: usize = 16 << 20;

/// Tags of the header's lists.
pub(super) const DIMENSIONS_TAG: u32 = 10;
pub(super) const VARIABLES_TAG: u32 = 11;
pub(super) const ATTRIBUTES_TAG: u32 = 12;

/// Why parsing of a header stopped.
enum NetCdfParseStop {
    /// The bytes end before the header does.
    NeedMoreBytes,
    Invalid(NetCdfHeaderError),
}

impl NetCdfHeader {
    /// Reads the header at the beginning of `bytes`; `None` if it continues beyond them.
    ///
    /// # Errors
    /// The header is malformed, or too long.
    pub fn parse(bytes: &[u8]) -> Result<Option<Self>, NetCdfHeaderError> {
        let mut reader = NetCdfHeaderParser { bytes, at: 0, is_wide: false };
        match reader.header() {
            Ok(header) => Ok(Some(header)),
            Err(NetCdfParseStop::Invalid(error)) => Err(error),
            Err(NetCdfParseStop::NeedMoreBytes) if bytes.len() > HEADER_BYTES_MAX => {
                Err(NetCdfHeaderError::TooLong)
            }
            Err(NetCdfParseStop::NeedMoreBytes) => Ok(None),
        }
    }
}

struct NetCdfHeaderParser<'a> {
    bytes: &'a [u8],
    at: usize,
    /// Whether sizes have 64 bits.
    is_wide: bool,
}

impl<'a> NetCdfHeaderParser<'a> {
    fn header(&mut self) -> Result<NetCdfHeader, NetCdfParseStop> {
        if self.take(NETCDF_MAGIC.len() as u64)? != NETCDF_MAGIC {
            return Err(NetCdfParseStop::Invalid(NetCdfHeaderError::Malformed {
                what: "no magic bytes",
                at: 0,
            }));
        }
        let version = match self.take(1)? {
            [1] => NetCdfVersion::Classic,
            [2] => NetCdfVersion::Offset64,
            [5] => NetCdfVersion::Data64,
            other => {
                return Err(NetCdfParseStop::Invalid(NetCdfHeaderError::UnsupportedVersion(
                    other.first().copied().unwrap_or(0),
                )));
            }
        };
        self.is_wide = version == NetCdfVersion::Data64;
        let unstated = if self.is_wide { u64::MAX } else { u32::MAX.into() };
        let records = Some(self.size()?).filter(|records| *records != unstated);
        let dimensions = self.list(DIMENSIONS_TAG, "no list of dimensions", |r| {
            Ok(NetCdfDimension { name: r.name()?, length: r.size()? })
        })?;
        let attributes = self.read_attributes()?;
        let variables =
            self.list(VARIABLES_TAG, "no list of variables", |r| r.read_variable(version, &dimensions))?;
        Ok(NetCdfHeader { version, records, dimensions, attributes, variables })
    }

    fn read_variable(
        &mut self,
        version: NetCdfVersion,
        dimensions: &[NetCdfDimension],
    ) -> Result<NetCdfVariable, NetCdfParseStop> {
        let name = self.name()?;
        let mut axes = Vec::new();
        for nth in 0..self.size()? {
            let axis = usize::try_from(self.size()?).unwrap_or(usize::MAX);
            match dimensions.get(axis) {
                None => return Err(self.malformed_error("a variable's dimension that is not there")),
                Some(dimension) if dimension.length == 0 && nth > 0 => {
                    return Err(self.malformed_error("a variable whose records are not its first dimension"));
                }
                Some(_) => axes.push(axis),
            }
        }
        let attributes = self.read_attributes()?;
        let kind = self.kind()?;
        // Skips the size of the values, which follows from type and dimensions, and overflows in large files.
        self.size()?;
        let begin = if version == NetCdfVersion::Classic { self.u32()?.into() } else { self.u64()? };
        Ok(NetCdfVariable { name, dimensions: axes, attributes, kind, begin })
    }

    fn read_attributes(&mut self) -> Result<Vec<NetCdfAttribute>, NetCdfParseStop> {
        self.list(ATTRIBUTES_TAG, "no list of attributes", |r| {
            let (name, kind) = (r.name()?, r.kind()?);
            let count = r.size()?;
            let bytes = r.read_padded(count.saturating_mul(kind.bytes().into()))?.to_vec();
            Ok(NetCdfAttribute { name, kind, bytes })
        })
    }

    fn list<T>(
        &mut self,
        tag: u32,
        what: &'static str,
        mut one: impl FnMut(&mut Self) -> Result<T, NetCdfParseStop>,
    ) -> Result<Vec<T>, NetCdfParseStop> {
        let (found, count) = (self.u32()?, self.size()?);
        // An empty list may have the tag 0.
        if found != tag && (found, count) != (0, 0) {
            return Err(self.malformed_error(what));
        }
        let mut all = Vec::new();
        for _ in 0..count {
            all.push(one(self)?);
        }
        Ok(all)
    }

    fn kind(&mut self) -> Result<NetCdfType, NetCdfParseStop> {
        let number = self.u32()?;
        NetCdfType::from_code(number).ok_or_else(|| self.malformed_error("an unknown type"))
    }

    fn name(&mut self) -> Result<String, NetCdfParseStop> {
        let length = self.size()?;
        Ok(String::from_utf8_lossy(self.read_padded(length)?).into_owned())
    }

    /// Reads `length` bytes and skips the padding to a multiple of 4.
    fn read_padded(&mut self, length: u64) -> Result<&'a [u8], NetCdfParseStop> {
        let bytes = self.take(length)?;
        self.take(length.wrapping_neg() % 4)?;
        Ok(bytes)
    }

    /// Reads a count, a length or an index, which has 32 or 64 bits depending on the format's version.
    fn size(&mut self) -> Result<u64, NetCdfParseStop> {
        if self.is_wide { self.u64() } else { self.u32().map(u64::from) }
    }

    fn u32(&mut self) -> Result<u32, NetCdfParseStop> {
        Ok(self.take(4)?.iter().fold(0, |all, byte| all << 8 | u32::from(*byte)))
    }

    fn u64(&mut self) -> Result<u64, NetCdfParseStop> {
        Ok(self.take(8)?.iter().fold(0, |all, byte| all << 8 | u64::from(*byte)))
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8], NetCdfParseStop> {
        let end = usize::try_from(length).ok().and_then(|length| self.at.checked_add(length));
        let taken = end.and_then(|end| Some((end, self.bytes.get(self.at..end)?)));
        let (end, bytes) = taken.ok_or(NetCdfParseStop::NeedMoreBytes)?;
        self.at = end;
        Ok(bytes)
    }

    fn malformed_error(&self, what: &'static str) -> NetCdfParseStop {
        NetCdfParseStop::Invalid(NetCdfHeaderError::Malformed { what, at: self.at })
    }
}
