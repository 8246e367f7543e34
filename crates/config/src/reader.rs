//! Reads a parsed file key by key: collects problems with their positions, and reports keys that were not read as
//! unknown.

use crate::config::EffectiveSetting;
use crate::error::{ConfigProblem, quote_for_message};
use crate::key::ConfigKey;
use crate::keys;
use crate::kinds::{PathKind, ValueKind};
use crate::suggest::closest_match;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// How many problems of one dc.toml are collected at most.
const PROBLEMS_MAX: usize = 200;

type TableValues<'i> = BTreeMap<String, (Range<usize>, Spanned<DeValue<'i>>)>;

/// Reads the tables of a parsed dc.toml, and collects its problems.
pub(crate) struct ConfigReader<'a> {
    text: &'a str,
    /// The offset of each line feed.
    line_ends: Vec<usize>,
    base: &'a Path,
    tables: TableValues<'a>,
    mistakes: Vec<ConfigProblem>,
    pub(crate) entries: Vec<EffectiveSetting>,
}

pub(crate) struct ConfigSection<'r, 'a> {
    reader: &'r mut ConfigReader<'a>,
    /// The table's name in messages, such as `[scheduler]`.
    title: String,
    table: &'static str,
    values: TableValues<'a>,
    offset: usize,
    /// The position of the value that was read last.
    last_offset: Option<usize>,
}

impl<'a> ConfigReader<'a> {
    /// Parses the text of a dc.toml. Syntax errors are collected; if there are any, nothing else is checked.
    pub(crate) fn new(text: &'a str, base: &'a Path) -> Result<Self, Vec<ConfigProblem>> {
        let line_ends = memchr::memchr_iter(b'\n', text.as_bytes()).collect();
        let mut reader = Self { text, line_ends, base, ..Self::empty() };
        let (root, errors) = DeTable::parse_recoverable(text);
        for error in errors.iter().take(PROBLEMS_MAX) {
            let at = error.span().map_or(text.len(), |span| span.start);
            let what = match error.message() {
                "duplicate key" => "this key or table appears twice: keep one".to_owned(),
                message => message.lines().collect::<Vec<_>>().join(", "),
            };
            reader.add_problem(at, what);
        }
        if !reader.mistakes.is_empty() {
            return Err(reader.finish());
        }
        reader.tables = table_values(root.into_inner());
        reader.report_unknown_tables();
        Ok(reader)
    }

    pub(crate) fn empty() -> Self {
        let base = Path::new("/");
        Self {
            text: "",
            line_ends: Vec::new(),
            base,
            tables: TableValues::new(),
            mistakes: Vec::new(),
            entries: Vec::new(),
        }
    }

    /// Records a problem at a byte offset in dc.toml.
    pub(crate) fn add_problem(&mut self, at: usize, message: String) {
        if self.mistakes.len() < PROBLEMS_MAX {
            let (line, column) = self.line_and_column(at);
            self.mistakes.push(ConfigProblem { line, column, message });
        }
    }

    /// Returns all problems, in the order of the file.
    pub(crate) fn finish(self) -> Vec<ConfigProblem> {
        let mut mistakes = self.mistakes;
        mistakes.sort();
        mistakes.dedup();
        mistakes
    }

    /// Line and column of an offset, in characters from 1.
    fn line_and_column(&self, at: usize) -> (usize, usize) {
        let before = self.text.get(..at).unwrap_or(self.text);
        let begin = before.rfind('\n').map_or(0, |end| end + 1);
        (self.line_of(before.len()), before[begin..].chars().count() + 1)
    }

    fn line_of(&self, at: usize) -> usize {
        self.line_ends.partition_point(|end| *end < at) + 1
    }

    /// Reports unknown tables and keys at the top level of the file.
    fn report_unknown_tables(&mut self) {
        let unknown: Vec<_> = self
            .tables
            .iter()
            .filter(|(name, _)| !keys::TABLE_NAMES.contains(&name.as_str()))
            .map(|(name, (key, _))| (name.clone(), key.start))
            .collect();
        for (name, at) in unknown {
            let home = keys::ALL_CONFIG_KEYS.iter().find(|key| key.name() == name).map(|key| key.table());
            let near =
                closest_match(&name, keys::TABLE_NAMES).map(|table| format!("did you mean [{table}]?"));
            let message = match (near, home) {
                (_, Some(table)) => format!("it belongs below [{table}]"),
                (Some(near), None) => near,
                (None, None) => format!("known are {}", list(keys::TABLE_NAMES.into_iter())),
            };
            self.add_problem(at, format!("unknown table {}: {message}", quote_for_message(&name)));
            self.tables.remove(&name);
        }
    }

    /// Whether the file has this table.
    pub(crate) fn has_table(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }

    /// Opens a table of dc.toml for reading; it is empty if the file does not have it.
    pub(crate) fn section(&mut self, table: &'static str) -> ConfigSection<'_, 'a> {
        let found = self.tables.remove(table);
        let offset = found.as_ref().map_or(0, |(key, _)| key.start);
        let values = match found.map(|(_, value)| value.into_inner()) {
            None => TableValues::new(),
            Some(DeValue::Table(table)) => table_values(table),
            Some(DeValue::Array(_)) => {
                self.add_problem(offset, format!("there is one {table}: write [{table}], once"));
                TableValues::new()
            }
            Some(_) => {
                self.add_problem(offset, format!("{table} is a table: write [{table}], and its keys below"));
                TableValues::new()
            }
        };
        ConfigSection { reader: self, title: format!("[{table}]"), table, values, offset, last_offset: None }
    }

    /// Takes the tables of a list such as `[[nodes]]`, each with its byte offset in the file.
    pub(crate) fn take_table_list(&mut self, name: &str) -> Vec<(usize, DeTable<'a>)> {
        let Some((key, value)) = self.tables.remove(name) else { return Vec::new() };
        let wrong = format!("{name} is a list of tables: write [[{name}]], once for each");
        let DeValue::Array(list) = value.into_inner() else {
            self.add_problem(key.start, wrong);
            return Vec::new();
        };
        let mut tables = Vec::new();
        for item in list {
            let at = item.span().start;
            match item.into_inner() {
                DeValue::Table(table) => tables.push((at, table)),
                _ => self.add_problem(at, wrong.clone()),
            }
        }
        tables
    }

    /// Opens one table of a list such as `[[nodes]]`.
    pub(crate) fn list_section(
        &mut self,
        name: &'static str,
        offset: usize,
        table: DeTable<'a>,
    ) -> ConfigSection<'_, 'a> {
        ConfigSection {
            reader: self,
            title: format!("[[{name}]]"),
            table: name,
            values: table_values(table),
            offset,
            last_offset: None,
        }
    }
}

impl ConfigSection<'_, '_> {
    pub(crate) fn offset(&self) -> usize {
        self.offset
    }

    /// Whether a key is present and was not read yet.
    pub(crate) fn has_key<K: ValueKind>(&self, key: &ConfigKey<K>) -> bool {
        self.values.contains_key(key.name)
    }

    /// The byte offset in dc.toml of the value that was read last; that of the table if the key was missing.
    pub(crate) fn last_offset(&self) -> usize {
        self.last_offset.unwrap_or(self.offset)
    }

    pub(crate) fn add_problem(&mut self, at: usize, message: String) {
        self.reader.add_problem(at, message);
    }

    /// Takes and parses a key's value; `None` if the key is missing, or invalid, which is recorded as a problem.
    pub(crate) fn take<K: ValueKind>(&mut self, key: &ConfigKey<K>) -> Option<K::Value> {
        self.last_offset = None;
        let (_, value) = self.values.remove(key.name)?;
        let at = value.span().start;
        self.last_offset = Some(at);
        match key.kind.parse(value.get_ref(), self.reader.base) {
            Ok(value) => Some(value),
            Err(why) => {
                let table = if self.table == "nodes" { "nodes" } else { key.table };
                self.reader.add_problem(at, format!("{table}.{}: {why}", key.name));
                None
            }
        }
    }

    /// Reads a key's value or its default, and records it in the list of effective settings.
    pub(crate) fn value<K: ValueKind>(&mut self, key: &'static ConfigKey<K>) -> K::Value
    where
        ConfigKey<K>: crate::AnyConfigKey,
    {
        let initial = key.default_value.clone();
        self.value_or(key, initial)
    }

    /// Reads a key's value, or else uses `default`, and records it in the list of effective settings.
    pub(crate) fn value_or<K: ValueKind>(&mut self, key: &'static ConfigKey<K>, default: K::Value) -> K::Value
    where
        ConfigKey<K>: crate::AnyConfigKey,
    {
        let value = self.take(key).unwrap_or(default);
        let line = self.last_offset.map(|at| self.reader.line_of(at));
        let shown = key.kind.format(&value);
        self.reader.entries.push(EffectiveSetting { key, value: shown, line });
        value
    }

    /// Reads a path, or else uses `default`, and records it in the list of effective settings.
    pub(crate) fn path(&mut self, key: &'static ConfigKey<PathKind>, default: PathBuf) -> PathBuf {
        self.value_or(key, Some(default.clone())).unwrap_or(default)
    }

    /// Reads the string value of a key that has no [`ConfigKey`] definition.
    pub(crate) fn take_string(&mut self, name: &str) -> Option<String> {
        self.last_offset = None;
        let (_, value) = self.values.remove(name)?;
        let at = value.span().start;
        self.last_offset = Some(at);
        match value.get_ref().as_str() {
            Some(text) => Some(text.to_owned()),
            None => {
                self.reader
                    .add_problem(at, format!("{}.{name}: wanted a text with quotation marks", self.table));
                None
            }
        }
    }

    /// Reports all keys that were not read as unknown.
    pub(crate) fn finish(self) {
        for (name, (key, _)) in &self.values {
            let known = keys::keys_of_table(self.table);
            let elsewhere = keys::ALL_CONFIG_KEYS
                .iter()
                .find(|other| other.name() == name && other.table() != self.table);
            let message = match (closest_match(name, known.clone()), elsewhere) {
                (Some(near), _) if near == name => "it is for another `kind`".to_owned(),
                (Some(near), _) => format!("did you mean `{near}`?"),
                (None, Some(other)) => format!("it belongs below [{}]", other.table()),
                (None, None) => format!("known are {}", list(known)),
            };
            self.reader.add_problem(
                key.start,
                format!("unknown key {} in {}: {message}", quote_for_message(name), self.title),
            );
        }
    }
}

fn table_values<'i>(table: DeTable<'i>) -> TableValues<'i> {
    table.into_iter().map(|(key, value)| (key.get_ref().to_string(), (key.span(), value))).collect()
}

fn list<'w>(words: impl Iterator<Item = &'w str>) -> String {
    words.collect::<Vec<_>>().join(", ")
}
