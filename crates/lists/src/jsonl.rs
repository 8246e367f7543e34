//! Parses lists of JSON objects whose keys are dc's columns and parameters: one object in each line, objects
//! over several lines, or an array of objects.

use super::table::{Row, Table};
use super::{List, ListError, ListProblem, Wishes};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use std::fmt;

/// The keys and values of an object, in their order.
struct Object(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Pairs;
        impl<'de> Visitor<'de> for Pairs {
            type Value = Object;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
                let mut pairs = Vec::new();
                while let Some(pair) = map.next_entry()? {
                    pairs.push(pair);
                }
                Ok(Object(pairs))
            }
        }
        deserializer.deserialize_map(Pairs)
    }
}

pub(super) fn read(text: &[u8], wishes: &Wishes) -> Result<List, ListError> {
    let mut table = Table::new(wishes);
    let (mut rest, mut line, mut is_first) = (text, 1, true);
    loop {
        // Skips white space, and the brackets and commas of an array.
        let begin = rest.iter().position(|byte| !byte.is_ascii_whitespace() && !b",[]".contains(byte));
        let (passed, object) = rest.split_at(begin.unwrap_or(rest.len()));
        line += passed.iter().filter(|byte| **byte == b'\n').count() as u64;
        if object.is_empty() {
            return table.finish();
        }
        let at = |problem| ListError::Line { line, problem };
        let length = object_bytes(object).map_err(at)?;
        let (object, after) = object.split_at(length);
        add(&mut table, object, line, std::mem::take(&mut is_first).then_some(text)).map_err(at)?;
        line += object.iter().filter(|byte| **byte == b'\n').count() as u64;
        rest = after;
    }
}

/// The length of the object at the beginning of a text.
fn object_bytes(text: &[u8]) -> Result<usize, ListProblem> {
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
                Err(json(1, "an object is needed here, such as {\"name\": \"a\", \"cells\": 5}"))
            };
        }
    }
    Err(json(1, "an object that begins here is not closed"))
}

fn json(column: usize, why: impl Into<String>) -> ListProblem {
    ListProblem::Json { column, why: why.into() }
}

/// Adds one object as a row. `all` is the whole input, passed with the first object only.
fn add(table: &mut Table<'_>, object: &[u8], line: u64, all: Option<&[u8]>) -> Result<(), ListProblem> {
    let Object(pairs) = serde_json::from_slice(object).map_err(|error| {
        let said = error.to_string();
        let why = said.split(" at line ").next().unwrap_or_default();
        json(error.column(), format!("invalid JSON: {}", why.escape_debug()))
    })?;
    let keys: Vec<&[u8]> = pairs.iter().map(|(key, _)| key.as_bytes()).collect();
    if let Some(all) = all {
        // Later objects may have dc's optional keys even if the first one does not.
        let has_mem = all.windows(5).any(|word| word == b"\"mem\"");
        let others = ["cores", "args"].into_iter().chain(has_mem.then_some("mem")).map(str::as_bytes);
        let optional: Vec<&[u8]> =
            others.filter(|known| !keys.iter().any(|key| key.eq_ignore_ascii_case(known))).collect();
        table.begin(&[keys.clone(), optional].concat())?;
    }
    let mut values: Vec<Vec<u8>> = Vec::new();
    let mut args = None;
    for (key, value) in pairs {
        let at = table.column(key.as_bytes());
        let at = at.ok_or_else(|| ListProblem::LateColumn { column: key.escape_debug().to_string() })?;
        let text = match value {
            Value::Null => String::new(),
            Value::String(text) => text,
            Value::Number(number) => number.to_string(),
            Value::Bool(value) => value.to_string(),
            Value::Array(items) if key.eq_ignore_ascii_case("args") => {
                args = Some(items.into_iter().map(|item| try_word(&key, item)).collect::<Result<_, _>>()?);
                continue;
            }
            Value::Array(_) | Value::Object(_) => {
                return Err(json(1, format!("{} must be a text or a number", key.escape_debug())));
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
    table.add(line, Row { values: &values, args })
}

/// Converts a JSON value to an argument.
fn try_word(key: &str, item: Value) -> Result<Vec<u8>, ListProblem> {
    match item {
        Value::String(text) => Ok(text.into_bytes()),
        Value::Number(number) => Ok(number.to_string().into_bytes()),
        _ => Err(json(1, format!("{key} must be a list of texts and numbers"))),
    }
}
