//! One table of the dc.toml that is printed.

use dc_model::cluster::{LimitResource, LimitScope, Limits};
use std::fmt;

/// The width at which lists and comments are wrapped.
pub const LINE_WIDTH: usize = 100;
/// The longest time that dc.toml takes.
pub const TIME_MAX_S: u64 = 3650 * 86_400;
/// The largest count or limit that dc.toml takes.
const COUNT_MAX: u64 = 1_000_000_000;

/// Joins words with blanks into lines that fit behind an indent.
pub fn wrap_words<S: AsRef<str>>(words: impl IntoIterator<Item = S>, indent: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        let word = word.as_ref();
        match lines.last_mut().filter(|line| line.len() + word.len() < LINE_WIDTH) {
            Some(line) => line.extend([" ", word]),
            None => lines.push([indent, word].concat()),
        }
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

fn quoted(text: &str) -> String {
    // A string of JSON is one of TOML, except for this character.
    serde_json::Value::from(text).to_string().replace('\x7f', "\\u007f")
}

/// A table's heading and lines. A key without a value is left out, and so is a table without keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TomlTable {
    pub heading: &'static str,
    lines: Vec<String>,
}

impl TomlTable {
    pub fn new(heading: &'static str) -> Self {
        Self { heading, lines: Vec::new() }
    }

    pub fn named(heading: &'static str, name: &str) -> Self {
        let mut table = Self::new(heading);
        table.text("name", Some(name));
        table
    }

    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub fn has_only_a_name(&self) -> bool {
        self.lines.len() == 1
    }

    pub fn append(&mut self, other: Self) {
        self.lines.extend(other.lines);
    }

    /// Adds a number or a truth value.
    pub fn plain(&mut self, key: &str, value: Option<impl fmt::Display>) {
        self.lines.extend(value.map(|value| format!("{key} = {value}")));
    }

    pub fn count(&mut self, key: &str, count: Option<u64>) {
        self.plain(key, count.map(|it| it.min(COUNT_MAX)));
    }

    pub fn text(&mut self, key: &str, text: Option<impl AsRef<str>>) {
        self.plain(key, text.map(|it| quoted(it.as_ref())));
    }

    pub fn time(&mut self, key: &str, seconds: Option<u64>) {
        let format = |seconds: u64| {
            let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
            let whole = units.into_iter().find(|it| seconds > 0 && seconds.is_multiple_of(it.0));
            let (unit, letter) = whole.unwrap_or((1, 's'));
            format!("{}{letter}", seconds / unit)
        };
        self.text(key, seconds.map(|it| format(it.min(TIME_MAX_S))));
    }

    pub fn list(&mut self, key: &str, items: Option<impl IntoIterator<Item = impl AsRef<str>>>) {
        let Some(items) = items else { return };
        let items: Vec<_> = items.into_iter().map(|it| quoted(it.as_ref())).collect();
        let line = format!("{key} = [{}]", items.join(", "));
        self.lines.push(match line.len() <= LINE_WIDTH {
            true => line,
            false => format!("{key} = [\n{}]", wrap_words(items.into_iter().map(|it| it + ","), "    ")),
        });
    }

    /// Adds a key for each scope that has limits.
    pub fn limits(&mut self, limits: &Limits) {
        for scope in LimitScope::ALL {
            let mut items = Self::new("");
            for (_, resource, max) in limits.iter().filter(|(own, ..)| *own == scope) {
                let name = resource.to_string();
                match resource {
                    LimitResource::Time => items.time(&name, Some(max / 1000)),
                    LimitResource::Memory => items.text(&name, Some(resource.format_amount(max))),
                    LimitResource::GpusOfType(_) => items.count(&quoted(&name), Some(max)),
                    _ => items.count(&name, Some(max)),
                }
            }
            if !items.is_empty() {
                self.plain(scope.key(), Some(format!("{{ {} }}", items.lines.join(", "))));
            }
        }
    }

    /// Adds a list whose default is the empty one.
    pub fn list_if_any(&mut self, key: &str, items: &[impl AsRef<str>]) {
        if !items.is_empty() {
            self.list(key, Some(items));
        }
    }
}

impl fmt::Display for TomlTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() { Ok(()) } else { writeln!(f, "\n{}\n{}", self.heading, self.lines.join("\n")) }
    }
}
