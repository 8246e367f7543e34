//! The self-description of a grid result: variables with names, attributes, extra axes and a missing value. Such a
//! result has the layout `bytes` and starts with its description; docs/formats/spool-format.md has the format.

use super::{Dtype, Layout, ResultFormat};
use dc_domain::netcdf::NetCdfAttribute;
use dc_model::syntax::escape::escaped;
use serde_json::Value;
use std::io::Read;
use thiserror::Error;

const DESCRIPTION_MAGIC: &[u8; 8] = b"\x89dcVAR\x1a\n";
const DESCRIPTION_JSON_BYTES_MAX: u32 = 16 << 20;

/// Why a result's description is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ResultDescriptionError {
    /// The text cannot be read, or is not JSON.
    #[error("{0}")]
    Unreadable(String),
    #[error("names, attributes and coordinates take more than {DESCRIPTION_JSON_BYTES_MAX} bytes")]
    TooLong,
    #[error("there are no variables")]
    NoVariables,
    #[error("a cell has more than 4 GiB")]
    CellTooLarge,
    #[error("the layout is missing")]
    NoLayout,
    #[error("a variable has an unknown axis")]
    UnknownAxis,
    #[error("a variable has too many values in a cell")]
    TooManyValues,
    #[error("a variable has no type")]
    NoType,
    #[error("the values of {0} do not fit its axes")]
    ConstantShape(String),
    #[error("the axis {0} is empty, or lacks coordinates")]
    EmptyAxis(String),
    #[error("'{}' is not a name for NetCDF: it begins with a letter or digit, and has no /", escaped(.0))]
    Name(String),
}

#[derive(Clone, PartialEq, Debug)]
pub struct ResultDescription {
    /// The order of the cells; never `bytes`.
    pub layout: Layout,
    /// Each cell holds the values of these variables, in order.
    pub variables: Vec<ResultVariable>,
    pub axes: Vec<ResultAxis>,
    pub constants: Vec<ResultConstant>,
    /// Attributes of the whole file.
    pub attributes: Vec<NetCdfAttribute>,
    /// What the kernel's data had and the description cannot hold, for a message.
    pub dropped: Vec<String>,
    /// The description's encoded length, which is the offset of the values.
    pub len_bytes: u64,
}

#[derive(Clone, PartialEq, Debug)]
pub struct ResultVariable {
    pub name: Option<String>,
    pub dtype: Dtype,
    /// For text: the length of each value, which is UTF-8 padded with zeros.
    pub text_bytes: Option<u32>,
    /// How many values of this variable each cell holds.
    pub values: u32,
    /// The variable's extra axes, as indices into [`ResultDescription::axes`].
    pub axes: Vec<usize>,
    /// The value that marks missing data in this variable, as bytes of the variable's type.
    pub missing: Option<Vec<u8>>,
    pub attributes: Vec<NetCdfAttribute>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct ResultAxis {
    pub name: String,
    pub length: u32,
    /// The axis's coordinates; may be empty.
    pub values: Vec<f64>,
    pub attributes: Vec<NetCdfAttribute>,
}

/// A variable that is the same for all cells, such as the bounds of times or the text labels of an axis.
#[derive(Clone, PartialEq, Debug)]
pub struct ResultConstant {
    pub name: String,
    /// Indices into [`ResultDescription::axes`].
    pub axes: Vec<usize>,
    /// The values are in one of these two.
    pub numbers: Vec<f64>,
    pub texts: Vec<String>,
    pub attributes: Vec<NetCdfAttribute>,
}

impl ResultVariable {
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.text_bytes.map_or(self.dtype.bytes(), |bytes| bytes as usize)
    }
}

impl ResultDescription {
    /// Describes a typed result that has no description of its own: one unnamed variable.
    #[must_use]
    pub fn from_format(format: ResultFormat) -> Self {
        let (dtype, values) = (format.dtype, format.values_per_cell);
        let variable = ResultVariable {
            name: None,
            dtype,
            text_bytes: None,
            values,
            axes: Vec::new(),
            missing: None,
            attributes: Vec::new(),
        };
        let (axes, constants, attributes, dropped) = Default::default();
        Self {
            layout: format.layout,
            variables: vec![variable],
            axes,
            constants,
            attributes,
            dropped,
            len_bytes: 0,
        }
    }

    /// The beginning of a result that this JSON describes.
    #[must_use]
    pub fn encode(json: &Value) -> Vec<u8> {
        let text = json.to_string();
        [DESCRIPTION_MAGIC, &(text.len() as u32).to_le_bytes()[..], text.as_bytes()].concat()
    }

    /// Reads the description at the beginning of a result's bytes; `None` if they have none.
    pub fn read(mut bytes: impl Read) -> Result<Option<Self>, ResultDescriptionError> {
        let (mut magic, mut len) = ([0; DESCRIPTION_MAGIC.len()], [0; 4]);
        if bytes.read_exact(&mut magic).is_err() || magic != *DESCRIPTION_MAGIC {
            return Ok(None);
        }
        bytes.read_exact(&mut len).map_err(unreadable)?;
        let len = u32::from_le_bytes(len);
        if len > DESCRIPTION_JSON_BYTES_MAX {
            return Err(ResultDescriptionError::TooLong);
        }
        let mut text = vec![0; len as usize];
        bytes.read_exact(&mut text).map_err(unreadable)?;
        let all: Value = serde_json::from_slice(&text).map_err(unreadable)?;
        let layout = all["layout"].as_str().and_then(Layout::parse).filter(|it| *it != Layout::Bytes);
        let axes: Vec<ResultAxis> = json_items(&all["axes"]).map(parse_axis).collect::<Result<_, _>>()?;
        let variables: Vec<ResultVariable> =
            json_items(&all["variables"]).map(|it| parse_variable(it, &axes)).collect::<Result<_, _>>()?;
        if variables.is_empty() {
            return Err(ResultDescriptionError::NoVariables);
        }
        let len_bytes = DESCRIPTION_MAGIC.len() as u64 + 4 + u64::from(len);
        if variables.iter().map(|it| u128::from(it.values) * it.value_bytes() as u128).sum::<u128>()
            > u32::MAX.into()
        {
            return Err(ResultDescriptionError::CellTooLarge);
        }
        Ok(Some(Self {
            layout: layout.ok_or(ResultDescriptionError::NoLayout)?,
            variables,
            constants: json_items(&all["constants"])
                .map(|it| parse_constant(it, &axes))
                .collect::<Result<_, _>>()?,
            axes,
            attributes: parse_attributes(&all)?,
            dropped: json_texts(&all["dropped"]),
            len_bytes,
        }))
    }

    /// Returns the size in bytes of one cell's values of all variables; at least 1.
    #[must_use]
    pub fn cell_bytes(&self) -> u64 {
        self.variables.iter().map(|it| u64::from(it.values) * it.value_bytes() as u64).sum()
    }
}

fn unreadable(error: impl std::error::Error) -> ResultDescriptionError {
    ResultDescriptionError::Unreadable(error.to_string())
}

fn json_items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn json_texts(value: &Value) -> Vec<String> {
    json_items(value).filter_map(Value::as_str).map(str::to_owned).collect()
}

/// The indices of a variable's axes, and the product of their lengths.
fn find_axes(of: &Value, all: &[ResultAxis]) -> Result<(Vec<usize>, u32), ResultDescriptionError> {
    let axes = json_items(&of["axes"]).map(|name| all.iter().position(|axis| *name == axis.name));
    let axes: Vec<usize> = axes.collect::<Option<_>>().ok_or(ResultDescriptionError::UnknownAxis)?;
    let values = axes.iter().try_fold(1u32, |values, axis| values.checked_mul(all[*axis].length));
    Ok((axes, values.ok_or(ResultDescriptionError::TooManyValues)?))
}

fn parse_constant(of: &Value, all: &[ResultAxis]) -> Result<ResultConstant, ResultDescriptionError> {
    let (name, (axes, values)) = (name(of["name"].as_str().unwrap_or_default())?, find_axes(of, all)?);
    let numbers: Vec<f64> = json_items(&of["values"]).map(|it| it.as_f64().unwrap_or(f64::NAN)).collect();
    let texts = json_texts(&of["texts"]);
    if numbers.len().max(texts.len()) != values as usize || numbers.len().min(texts.len()) > 0 {
        return Err(ResultDescriptionError::ConstantShape(name));
    }
    Ok(ResultConstant { name, axes, numbers, texts, attributes: parse_attributes(of)? })
}

fn parse_axis(of: &Value) -> Result<ResultAxis, ResultDescriptionError> {
    let name = name(of["name"].as_str().unwrap_or_default())?;
    let length =
        of["length"].as_u64().and_then(|length| u32::try_from(length).ok()).filter(|length| *length > 0);
    let values: Vec<f64> = json_items(&of["values"]).filter_map(Value::as_f64).collect();
    let length = length.filter(|length| values.is_empty() || values.len() == *length as usize);
    let length = length.ok_or_else(|| ResultDescriptionError::EmptyAxis(name.clone()))?;
    Ok(ResultAxis { name, length, values, attributes: parse_attributes(of)? })
}

fn parse_variable(of: &Value, all: &[ResultAxis]) -> Result<ResultVariable, ResultDescriptionError> {
    let dtype = of["type"].as_str().and_then(Dtype::parse).ok_or(ResultDescriptionError::NoType)?;
    let (axes, values) = find_axes(of, all)?;
    let text_bytes = of["text_bytes"].as_u64().and_then(|bytes| u32::try_from(bytes).ok());
    let missing = of["missing"].as_u64().or(of["missing"].as_i64().map(i64::cast_unsigned));
    Ok(ResultVariable {
        name: of["name"].as_str().map(name).transpose()?,
        dtype,
        text_bytes: text_bytes.filter(|bytes| *bytes > 0 && dtype == Dtype::U1),
        values,
        axes,
        missing: missing.filter(|_| !dtype.is_float()).map(|it| it.to_le_bytes()[..dtype.bytes()].to_vec()),
        attributes: parse_attributes(of)?,
    })
}

fn parse_attributes(of: &Value) -> Result<Vec<NetCdfAttribute>, ResultDescriptionError> {
    let one = |(key, value): (&String, &Value)| {
        Ok(match value.as_str() {
            Some(text) => NetCdfAttribute::from_text(&name(key)?, text),
            None => NetCdfAttribute::from_numbers(&name(key)?, json_items(value).filter_map(Value::as_f64)),
        })
    };
    of["attributes"].as_object().into_iter().flatten().map(one).collect()
}

/// Checks that NetCDF allows the name, and that it is not reserved by the library.
fn name(text: &str) -> Result<String, ResultDescriptionError> {
    let is_name = text.starts_with(char::is_alphanumeric)
        && !text.ends_with(' ')
        && !text.contains(|c: char| c == '/' || c.is_control())
        && text.len() <= 250;
    match is_name {
        true => Ok(text.to_owned()),
        false => Err(ResultDescriptionError::Name(text.to_owned())),
    }
}
