//! The header of NetCDF's classic formats, CDF-1, CDF-2 and CDF-5: dimensions, attributes and variables, and
//! where each variable's values are. All numbers in such a file are big-endian.

mod decode;
mod encode;

#[cfg(test)]
#[path = "netcdf_tests.rs"]
mod tests;

pub use decode::HEADER_BYTES_MAX;
use thiserror::Error;

/// The magic bytes, which precede the version byte.
pub const NETCDF_MAGIC: &[u8; 3] = b"CDF";

/// The version of NetCDF's classic format, which determines how wide sizes and positions are in the header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum NetCdfVersion {
    /// Positions of 32 bits.
    Classic = 1,
    /// Positions of 64 bits.
    Offset64 = 2,
    /// Sizes and positions of 64 bits, and the unsigned and 64-bit types.
    Data64 = 5,
}

/// The type of a variable or an attribute.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum NetCdfType {
    Byte = 1,
    Char = 2,
    Short = 3,
    Int = 4,
    Float = 5,
    Double = 6,
    UByte = 7,
    UShort = 8,
    UInt = 9,
    Int64 = 10,
    UInt64 = 11,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetCdfDimension {
    pub name: String,
    /// 0 for the record dimension, whose length is [`NetCdfHeader::records`].
    pub length: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetCdfAttribute {
    pub name: String,
    pub kind: NetCdfType,
    /// The attribute's values, big-endian, without padding.
    pub bytes: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetCdfVariable {
    pub name: String,
    /// Indices into [`NetCdfHeader::dimensions`], slowest-varying first.
    pub dimensions: Vec<usize>,
    pub attributes: Vec<NetCdfAttribute>,
    pub kind: NetCdfType,
    /// File offset of the variable's first value.
    pub begin: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetCdfHeader {
    pub version: NetCdfVersion,
    /// The number of records; `None` if the file was written without stating it.
    pub records: Option<u64>,
    pub dimensions: Vec<NetCdfDimension>,
    pub attributes: Vec<NetCdfAttribute>,
    pub variables: Vec<NetCdfVariable>,
}

/// Why bytes are not a valid NetCDF header.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum NetCdfHeaderError {
    #[error("is of version {0} of the format; 1, 2 and 5 are read")]
    UnsupportedVersion(u8),
    #[error("has a malformed header: {what} at byte {at}")]
    Malformed { what: &'static str, at: usize },
    #[error("has a header of more than {HEADER_BYTES_MAX} bytes, which is too long")]
    TooLong,
}

impl NetCdfType {
    const ALL: [Self; 11] = [
        Self::Byte,
        Self::Char,
        Self::Short,
        Self::Int,
        Self::Float,
        Self::Double,
        Self::UByte,
        Self::UShort,
        Self::UInt,
        Self::Int64,
        Self::UInt64,
    ];

    /// The type for its code in a header, which is also the NetCDF library's.
    #[must_use]
    pub fn from_code(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u32 == number)
    }

    /// Whether CDF-1 and CDF-2 have this type. GDAL does not read CDF-5.
    #[must_use]
    pub fn is_classic(self) -> bool {
        self as u8 <= Self::Double as u8
    }

    /// The size of one value, in bytes.
    #[must_use]
    pub fn bytes(self) -> u8 {
        match self {
            Self::Byte | Self::Char | Self::UByte => 1,
            Self::Short | Self::UShort => 2,
            Self::Int | Self::Float | Self::UInt => 4,
            Self::Double | Self::Int64 | Self::UInt64 => 8,
        }
    }

    /// The value of cells that were never written, if a variable declares no fill value. Byte types have none; float
    /// types use their nearest value.
    #[must_use]
    pub fn default_fill_value(self) -> Option<i128> {
        match self {
            Self::Short => Some(-32_767),
            Self::Int => Some(-2_147_483_647),
            Self::UShort => Some(65_535),
            Self::UInt => Some(4_294_967_295),
            Self::Int64 => Some(-9_223_372_036_854_775_806),
            Self::UInt64 => Some(18_446_744_073_709_551_614),
            Self::Float | Self::Double => Some(9_969_209_968_386_869_046_778_552_952_102_584_320),
            Self::Byte | Self::UByte | Self::Char => None,
        }
    }

    /// The unsigned type of the same size, or `self` if there is none.
    #[must_use]
    pub fn unsigned(self) -> Self {
        match self {
            Self::Byte => Self::UByte,
            Self::Short => Self::UShort,
            Self::Int => Self::UInt,
            Self::Int64 => Self::UInt64,
            other => other,
        }
    }

    /// Decodes one value from its bytes. 64-bit integers are rounded.
    #[must_use]
    pub fn decode_number(self, bytes: &[u8]) -> f64 {
        // Faster than a loop over so few bytes.
        let bits = match *bytes {
            [a] => a.into(),
            [a, b] => u16::from_be_bytes([a, b]).into(),
            [a, b, c, d] => u32::from_be_bytes([a, b, c, d]).into(),
            _ => bytes.iter().fold(0u64, |all, byte| all << 8 | u64::from(*byte)),
        };
        match self {
            Self::Byte => f64::from(bits as u8 as i8),
            Self::Short => f64::from(bits as u16 as i16),
            Self::Int => f64::from(bits as u32 as i32),
            Self::Int64 => bits as i64 as f64,
            Self::Float => f64::from(f32::from_bits(bits as u32)),
            Self::Double => f64::from_bits(bits),
            Self::Char | Self::UByte | Self::UShort | Self::UInt | Self::UInt64 => bits as f64,
        }
    }

    /// Appends a number as this type. One beyond an integer type's range becomes the nearest that it has.
    pub fn encode_number(self, number: f64, out: &mut Vec<u8>) {
        match self {
            Self::Byte => out.push(number as i8 as u8),
            Self::Char | Self::UByte => out.push(number as u8),
            Self::Short => out.extend((number as i16).to_be_bytes()),
            Self::UShort => out.extend((number as u16).to_be_bytes()),
            Self::Int => out.extend((number as i32).to_be_bytes()),
            Self::UInt => out.extend((number as u32).to_be_bytes()),
            Self::Int64 => out.extend((number as i64).to_be_bytes()),
            Self::UInt64 => out.extend((number as u64).to_be_bytes()),
            Self::Float => out.extend((number as f32).to_be_bytes()),
            Self::Double => out.extend(number.to_be_bytes()),
        }
    }
}

/// Pads texts with zeros to one length, as NetCDF stores them. Also returns that length.
#[must_use]
pub fn pad_texts(texts: &[String]) -> (Vec<u8>, u64) {
    let width = texts.iter().map(String::len).fold(1, usize::max);
    (
        texts.iter().flat_map(|text| text.bytes().chain(std::iter::repeat(0)).take(width)).collect(),
        width as u64,
    )
}

impl NetCdfAttribute {
    #[must_use]
    pub fn from_text(name: &str, text: &str) -> Self {
        Self { name: name.to_owned(), kind: NetCdfType::Char, bytes: text.as_bytes().to_vec() }
    }

    #[must_use]
    pub fn from_numbers(name: &str, numbers: impl IntoIterator<Item = f64>) -> Self {
        Self::from_typed_numbers(name, NetCdfType::Double, numbers)
    }

    #[must_use]
    pub fn from_typed_numbers(name: &str, kind: NetCdfType, numbers: impl IntoIterator<Item = f64>) -> Self {
        let mut bytes = Vec::new();
        numbers.into_iter().for_each(|number| kind.encode_number(number, &mut bytes));
        Self { name: name.to_owned(), kind, bytes }
    }

    /// The attribute by which xarray and netCDF4 read characters as text.
    #[must_use]
    pub fn text_encoding() -> Self {
        Self::from_text("_Encoding", "utf-8")
    }

    /// The attribute's values as numbers; none if it holds text.
    pub fn numbers(&self) -> impl Iterator<Item = f64> {
        let values = self.bytes.chunks_exact(self.kind.bytes().into());
        values.filter(|_| self.kind != NetCdfType::Char).map(|value| self.kind.decode_number(value))
    }

    /// The attribute's value as text; `None` if it holds numbers.
    #[must_use]
    pub fn text(&self) -> Option<String> {
        (self.kind == NetCdfType::Char).then(|| String::from_utf8_lossy(&self.bytes).into_owned())
    }
}

impl NetCdfVariable {
    /// Creates a variable whose file offset is not assigned yet.
    #[must_use]
    pub fn new(
        name: &str,
        kind: NetCdfType,
        dimensions: Vec<usize>,
        attributes: Vec<NetCdfAttribute>,
    ) -> Self {
        Self { name: name.to_owned(), dimensions, attributes, kind, begin: 0 }
    }

    /// The text of an attribute; empty if there is none.
    #[must_use]
    pub fn attribute_text(&self, name: &str) -> String {
        let text = self.attribute(name).and_then(NetCdfAttribute::text).unwrap_or_default();
        text.trim_end_matches('\0').to_owned()
    }

    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&NetCdfAttribute> {
        self.attributes.iter().find(|attribute| attribute.name == name)
    }
}

impl NetCdfHeader {
    /// A header with these dimensions alone, and without records.
    #[must_use]
    pub fn new<'a>(dimensions: impl IntoIterator<Item = (&'a str, u64)>) -> Self {
        let dimensions = dimensions
            .into_iter()
            .map(|(name, length)| NetCdfDimension { name: name.to_owned(), length })
            .collect();
        let (attributes, variables) = (Vec::new(), Vec::new());
        Self { version: NetCdfVersion::Data64, records: Some(0), dimensions, attributes, variables }
    }

    #[must_use]
    pub fn variable(&self, name: &str) -> Option<&NetCdfVariable> {
        self.variables.iter().find(|variable| variable.name == name)
    }

    /// If the header does not state the number of records, derives it from a file length of `len_bytes`.
    pub fn infer_record_count(&mut self, len_bytes: u64) {
        let begins =
            self.variables.iter().filter(|variable| self.is_record_variable(variable)).map(|v| v.begin);
        let bytes = len_bytes.saturating_sub(begins.min().unwrap_or(len_bytes));
        self.records = self.records.or(Some(bytes.checked_div(self.record_stride_bytes()).unwrap_or(0)));
    }

    /// Whether `variable` is a NetCDF record variable: one whose first axis is the unlimited dimension.
    #[must_use]
    pub fn is_record_variable(&self, variable: &NetCdfVariable) -> bool {
        variable.dimensions.first().is_some_and(|first| self.dimension_length(*first) == 0)
    }

    /// The name and the length of each axis of a variable, the slowest first.
    pub fn shape<'a>(&'a self, variable: &'a NetCdfVariable) -> impl Iterator<Item = (&'a str, u64)> {
        let dimensions = variable.dimensions.iter().filter_map(|at| self.dimensions.get(*at));
        dimensions.map(|dimension| match dimension.length {
            0 => (dimension.name.as_str(), self.records.unwrap_or(0)),
            length => (dimension.name.as_str(), length),
        })
    }

    /// The size of a variable's values in bytes, without padding. For a record variable (one along the unlimited
    /// dimension), the size within one record.
    #[must_use]
    pub fn value_bytes(&self, variable: &NetCdfVariable) -> u64 {
        let lengths = variable.dimensions.iter().skip(usize::from(self.is_record_variable(variable)));
        lengths.fold(variable.kind.bytes().into(), |bytes: u64, at| {
            bytes.saturating_mul(self.dimension_length(*at))
        })
    }

    /// The stride between records: the values of all record variables, each padded to 4 bytes unless there is only one
    /// such variable.
    #[must_use]
    pub fn record_stride_bytes(&self) -> u64 {
        let mut each = self.variables.iter().filter(|variable| self.is_record_variable(variable));
        match (each.next(), each.next()) {
            (None, _) => 0,
            (Some(only), None) => self.value_bytes(only),
            (Some(one), Some(other)) => [one, other].into_iter().chain(each).fold(0, |sum: u64, variable| {
                sum.saturating_add(self.value_bytes(variable).saturating_add(3) & !3)
            }),
        }
    }

    fn dimension_length(&self, dimension: usize) -> u64 {
        self.dimensions.get(dimension).map_or(0, |dimension| dimension.length)
    }
}
