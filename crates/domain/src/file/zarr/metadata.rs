//! Reads the JSON files of a Zarr group or array. All differences between the formats 2 and 3 end here.

use super::ZarrError;
use crate::netcdf::{NetCdfDimension, NetCdfType};
use serde_json::{Map, Value};
use std::path::Path;

/// The most values of an array or a chunk. It keeps positions in bytes within 64 bits.
const VALUES_MAX: u64 = 1 << 48;

#[derive(Clone, Copy, Debug)]
pub(super) enum ElementType {
    Number(NetCdfType),
    /// Text that is padded to so many bytes.
    Utf32(u64),
    Ascii(u64),
    /// Text that follows its length.
    Utf8,
}

/// How an array is stored. A scalar has one axis of length 1.
#[derive(Debug)]
pub(super) struct ArrayLayout {
    pub shape: Vec<u64>,
    pub chunk: Vec<u64>,
    pub element: ElementType,
    pub is_big_endian: bool,
    pub is_fortran_order: bool,
    /// The value in chunks that have no file.
    pub fill: Value,
    /// The names of the codecs, in the order of encoding.
    pub codecs: Vec<String>,
    pub keys: ChunkKeys,
}

/// How the files of chunks are named.
#[derive(Debug)]
pub(super) struct ChunkKeys {
    has_prefix: bool,
    has_directories: bool,
    is_scalar: bool,
}

impl ChunkKeys {
    pub fn file_name(&self, indices: &[u64]) -> String {
        let mut parts = Vec::new();
        if self.has_prefix {
            parts.push("c".to_owned());
        }
        if !(self.has_prefix && self.is_scalar) {
            parts.extend(indices.iter().map(u64::to_string));
        }
        parts.join(if self.has_directories { "/" } else { "." })
    }
}

/// A group or an array.
pub(super) struct Node {
    json: Value,
    attributes: Map<String, Value>,
    axis_names: Value,
}

impl Node {
    pub fn read(directory: &Path) -> Result<Self, ZarrError> {
        let json = read_json(&directory.join("zarr.json"))?;
        if !json.is_null() {
            let attributes = json["attributes"].as_object().cloned().unwrap_or_default();
            return Ok(Self { attributes, axis_names: json["dimension_names"].clone(), json });
        }
        let json = read_json(&directory.join(".zarray"))?;
        let mut attributes = read_json(&directory.join(".zattrs"))?.as_object().cloned().unwrap_or_default();
        let axis_names = attributes.remove("_ARRAY_DIMENSIONS").unwrap_or_default();
        // In format 2 xarray takes the value of unwritten chunks for the missing value.
        if !axis_names.is_null() {
            attributes.entry("_FillValue").or_insert_with(|| json["fill_value"].clone());
        }
        Ok(Self { json, attributes, axis_names })
    }

    pub fn is_array(&self) -> bool {
        !self.json.is_null() && self.json["node_type"] != "group"
    }

    pub fn attributes(&self) -> &Map<String, Value> {
        &self.attributes
    }

    pub fn axes(&self) -> Result<Vec<NetCdfDimension>, ZarrError> {
        let mut axes = Vec::new();
        for (nth, length) in
            lengths(&self.json["shape"]).ok_or(ZarrError::Metadata("shape"))?.into_iter().enumerate()
        {
            let name = match self.axis_names[nth].as_str() {
                Some(name) => name.to_owned(),
                None => format!("dim_{nth}"),
            };
            axes.push(NetCdfDimension { name, length });
        }
        Ok(axes)
    }

    /// Returns `None` for an empty array, and for a type that NetCDF lacks.
    pub fn layout(&self) -> Result<Option<ArrayLayout>, ZarrError> {
        let json = &self.json;
        let is_format_2 = json["zarr_format"] == 2;
        let mut shape = lengths(&json["shape"]).ok_or(ZarrError::Metadata("shape"))?;
        let Some(element) = element_type(&json[if is_format_2 { "dtype" } else { "data_type" }]) else {
            return Ok(None);
        };
        if shape.contains(&0) {
            return Ok(None);
        }
        let chunk =
            if is_format_2 { &json["chunks"] } else { &json["chunk_grid"]["configuration"]["chunk_shape"] };
        let mut chunk = match lengths(chunk) {
            Some(chunk) if chunk.len() == shape.len() && !chunk.contains(&0) => chunk,
            _ => return Err(ZarrError::Metadata("shape of chunks")),
        };
        let is_scalar = shape.is_empty();
        if is_scalar {
            shape.push(1);
            chunk.push(1);
        }
        let mut is_big_endian = text(&json["dtype"]).starts_with('>');
        let mut codecs = Vec::new();
        let listed = json[if is_format_2 { "filters" } else { "codecs" }].as_array().into_iter().flatten();
        for codec in listed.chain([&json["compressor"]]).filter(|codec| !codec.is_null()) {
            is_big_endian |= codec["configuration"]["endian"] == "big";
            codecs.push(text(codec.get("id").or(codec.get("name")).unwrap_or(codec)).to_owned());
        }
        let encoding = &json["chunk_key_encoding"];
        let has_prefix = !is_format_2 && encoding["name"] != "v2";
        let separator =
            if is_format_2 { &json["dimension_separator"] } else { &encoding["configuration"]["separator"] };
        let has_directories = separator == "/" || separator.is_null() && has_prefix;
        Ok(Some(ArrayLayout {
            shape,
            chunk,
            element,
            is_big_endian,
            is_fortran_order: json["order"] == "F",
            fill: json["fill_value"].clone(),
            codecs,
            keys: ChunkKeys { has_prefix, has_directories, is_scalar },
        }))
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn lengths(list: &Value) -> Option<Vec<u64>> {
    let lengths: Vec<u64> = list.as_array()?.iter().map(Value::as_u64).collect::<Option<_>>()?;
    let count = lengths.iter().copied().fold(1, u64::saturating_mul);
    if count <= VALUES_MAX { Some(lengths) } else { None }
}

fn element_type(declared: &Value) -> Option<ElementType> {
    let name = text(declared.get("name").unwrap_or(declared)).trim_start_matches(['<', '>', '|']);
    let text_bytes = declared["configuration"]["length_bytes"].as_u64();
    Some(match name {
        "b1" | "bool" | "i1" | "int8" => ElementType::Number(NetCdfType::Byte),
        "i2" | "int16" => ElementType::Number(NetCdfType::Short),
        "i4" | "int32" => ElementType::Number(NetCdfType::Int),
        "i8" | "int64" => ElementType::Number(NetCdfType::Int64),
        "u1" | "uint8" => ElementType::Number(NetCdfType::UByte),
        "u2" | "uint16" => ElementType::Number(NetCdfType::UShort),
        "u4" | "uint32" => ElementType::Number(NetCdfType::UInt),
        "u8" | "uint64" => ElementType::Number(NetCdfType::UInt64),
        "f4" | "float32" => ElementType::Number(NetCdfType::Float),
        "f8" | "float64" => ElementType::Number(NetCdfType::Double),
        "O" | "string" => ElementType::Utf8,
        "fixed_length_utf32" => ElementType::Utf32(text_bytes?),
        "null_terminated_bytes" => ElementType::Ascii(text_bytes?),
        _ => match name.split_at_checked(1)? {
            ("U", count) => ElementType::Utf32(count.parse::<u64>().ok()?.checked_mul(4)?),
            ("S", count) => ElementType::Ascii(count.parse().ok()?),
            _ => return None,
        },
    })
}

/// Returns null if there is no such file.
fn read_json(path: &Path) -> Result<Value, ZarrError> {
    if !path.is_file() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(&quote_non_finite(&dc_sys::files::read_input(path)?))
        .map_err(|_| ZarrError::Metadata("JSON"))
}

/// Python writes NaN and the infinities in attributes as bare words, which JSON does not allow.
fn quote_non_finite(mut rest: &[u8]) -> Vec<u8> {
    const WORDS: [&[u8]; 3] = [b"NaN", b"Infinity", b"-Infinity"];
    let mut quoted = Vec::new();
    let mut is_in_text = false;
    while let Some(&byte) = rest.first() {
        if !is_in_text && let Some(word) = WORDS.into_iter().find(|word| rest.starts_with(word)) {
            quoted.extend([b"\"", word, b"\""].concat());
            rest = &rest[word.len()..];
            continue;
        }
        is_in_text ^= byte == b'"';
        let length = if byte == b'\\' { rest.len().min(2) } else { 1 };
        quoted.extend(&rest[..length]);
        rest = &rest[length..];
    }
    quoted
}
