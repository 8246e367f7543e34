//! Parses lists of JSON objects whose keys are dc's columns and parameters: one object in each line, objects
//! over several lines, or an array of objects.

use super::table::{ListRow, SubtaskListBuilder};
use super::{ListLineError, SubtaskList, SubtaskListError, SubtaskListOptions};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use std::fmt;

/// The keys and values of an object, in their order.
struct OrderedJsonObject(Vec<(String, Box<RawValue>)>);

impl<'de> Deserialize<'de> for OrderedJsonObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct JsonObjectVisitor;
        impl<'de> Visitor<'de> for JsonObjectVisitor {
            type Value = OrderedJsonObject;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<OrderedJsonObject, A::Error> {
                let mut pairs = Vec::new();
                while let Some(pair) = map.next_entry()? {
                    pairs.push(pair);
                }
                Ok(OrderedJsonObject(pairs))
            }
        }
        deserializer.deserialize_map(JsonObjectVisitor)
    }
}

pub(super) fn parse_json(text: &[u8], options: &SubtaskListOptions) -> Result<SubtaskList, SubtaskListError> {
    let mut table = SubtaskListBuilder::new(options);
    let (mut rest, mut line, mut is_first) = (text, 1, true);
    loop {
        // Skips white space, and the brackets and commas of an array.
        let begin = rest.iter().position(|byte| !byte.is_ascii_whitespace() && !b",[]".contains(byte));
        let (passed, object) = rest.split_at(begin.unwrap_or(rest.len()));
        line += passed.iter().filter(|byte| **byte == b'\n').count() as u64;
        if object.is_empty() {
            return table.finish();
        }
        let at = |problem| SubtaskListError::InvalidLine { line, problem };
        let length = leading_object_len(object).map_err(at)?;
        let (object, after) = object.split_at(length);
        add_object(&mut table, object, line, std::mem::take(&mut is_first).then_some(text)).map_err(at)?;
        line += object.iter().filter(|byte| **byte == b'\n').count() as u64;
        rest = after;
    }
}

/// The length in bytes of the JSON object at the beginning of `text`.
fn leading_object_len(text: &[u8]) -> Result<usize, ListLineError> {
    let (mut depth, mut in_text, mut is_escaped) = (0u32, false, false);
    for (at, byte) in text.iter().enumerate() {
        match (in_text, byte) {
            _ if is_escaped => is_escaped = false,
            (true, b'\\') => is_escaped = true,
            (_, b'"') => in_text = !in_text,
            (false, b'{') => depth += 1,
            (false, b'}') => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth == 0 {
            // Depth 0 at position 0 means that no object starts here; at any later position the object ends.
            return if at > 0 {
                Ok(at + 1)
            } else {
                Err(json_error(1, "an object is needed here, such as {\"name\": \"a\", \"cells\": 5}"))
            };
        }
    }
    Err(json_error(1, "an object that begins here is not closed"))
}

fn json_error(column: usize, why: impl Into<String>) -> ListLineError {
    ListLineError::InvalidJson { column, why: why.into() }
}

fn syntax_error(error: serde_json::Error) -> ListLineError {
    let message = error.to_string();
    let why = message.split(" at line ").next().unwrap_or_default();
    json_error(error.column(), format!("invalid JSON: {}", why.escape_debug()))
}

/// Parses a value. A number stays text, so that it keeps its digits.
fn parse_value(raw: &RawValue) -> Result<Value, ListLineError> {
    let text = raw.get();
    if text.starts_with(|first: char| first.is_ascii_digit() || first == '-') {
        return Ok(Value::String(text.to_owned()));
    }
    serde_json::from_str(text).map_err(syntax_error)
}

/// Adds one JSON object to the list as a row. `all` is the whole input, passed with the first object only.
fn add_object(
    table: &mut SubtaskListBuilder<'_>,
    object: &[u8],
    line: u64,
    all: Option<&[u8]>,
) -> Result<(), ListLineError> {
    let OrderedJsonObject(pairs) = serde_json::from_slice(object).map_err(syntax_error)?;
    let keys: Vec<&[u8]> = pairs.iter().map(|(key, _)| key.as_bytes()).collect();
    if let Some(all) = all {
        // Later objects may have dc's optional keys even if the first one does not.
        let all = String::from_utf8_lossy(all);
        let others = ["cores", "args", "mem"].into_iter().filter(|key| all.contains(&format!("\"{key}\"")));
        let others = others.map(str::as_bytes);
        let optional: Vec<&[u8]> =
            others.filter(|known| !keys.iter().any(|key| key.eq_ignore_ascii_case(known))).collect();
        table.set_header(&[keys.clone(), optional].concat())?;
    }
    let mut values: Vec<Vec<u8>> = Vec::new();
    let mut args = None;
    for (key, value) in pairs {
        let at = table.column_index(key.as_bytes());
        let at = at.ok_or_else(|| ListLineError::UnexpectedKey { column: key.escape_debug().to_string() })?;
        let text = match parse_value(&value)? {
            Value::Null => String::new(),
            Value::String(text) => text,
            Value::Number(number) => number.to_string(),
            Value::Bool(value) => value.to_string(),
            Value::Array(_) if key.eq_ignore_ascii_case("args") => {
                let items: Vec<&RawValue> = serde_json::from_str(value.get()).map_err(syntax_error)?;
                args = Some(
                    items.into_iter().map(|item| json_to_argument(&key, item)).collect::<Result<_, _>>()?,
                );
                continue;
            }
            Value::Array(_) | Value::Object(_) => {
                return Err(json_error(1, format!("{} must be a text or a number", key.escape_debug())));
            }
        };
        if values.len() <= at {
            values.resize(at + 1, Vec::new());
        }
        if let Some(place) = values.get_mut(at) {
            *place = text.into_bytes();
        }
    }
    let values: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
    table.add_row(line, ListRow { values: &values, args })
}

/// Converts a JSON value to an argument.
fn json_to_argument(key: &str, item: &RawValue) -> Result<Vec<u8>, ListLineError> {
    match parse_value(item)? {
        Value::String(text) => Ok(text.into_bytes()),
        _ => Err(json_error(1, format!("{key} must be a list of texts and numbers"))),
    }
}
