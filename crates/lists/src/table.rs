//! Builds the subtasks for every format of list: checks that names are unique and that the total number of
//! cells fits. Classifies the columns of a table: dc's own, or parameters of the subtasks.

use super::plain::{Fields, is_number, number, whole};
use super::{List, ListError, ListProblem, Wishes, label, shown};
use dc_model::args::VARIABLE_MARK;
use dc_model::{Subtask, size};
use std::collections::BTreeSet;

const COLUMNS: [&str; 5] = ["name", "cells", "cores", "mem", "args"];
/// If any cell count has a fraction, all cell counts are multiplied by this factor.
const PARTS: u64 = 1000;
/// Row names that indicate a sum of the rows above.
const SUMS: [&str; 9] =
    ["total", "totals", "sum", "grand total", "subtotal", "summe", "gesamt", "totale", "totaal"];
/// The `mem` column is also passed as a parameter, because in ensembles it names the member.
const MEM: &str = "mem";

/// Maps a header's field to one of dc's columns.
pub(super) fn known(field: &[u8]) -> Option<&'static str> {
    COLUMNS.into_iter().find(|column| field.trim_ascii().eq_ignore_ascii_case(column.as_bytes()))
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Role {
    Known(&'static str),
    /// A parameter, with the prefix of its environment variable.
    Parameter(Vec<u8>),
    Nameless,
}

#[derive(Clone, Debug)]
struct Column {
    name: Vec<u8>,
    role: Role,
}

impl Column {
    /// The `NAME=` prefix of the column's environment variable, if it has one.
    fn variable(&self) -> Option<&[u8]> {
        match &self.role {
            Role::Parameter(variable) => Some(variable),
            Role::Known(MEM) if known(&self.name) == Some(MEM) => Some(b"\0DC_PARAM_MEM="),
            _ => None,
        }
    }
}

/// The fields of a row, by column.
pub(super) struct Row<'a> {
    /// The text of each column; missing fields are empty.
    pub values: &'a [&'a [u8]],
    /// The arguments, if the format has a list for them.
    pub args: Option<Vec<Vec<u8>>>,
}

/// Collects and validates the subtasks of a list, whatever its format.
pub(super) struct Table<'a> {
    wishes: &'a Wishes,
    columns: Vec<Column>,
    shared_words: usize,
    scale: u64,
    total: u64,
    /// The line of each subtask.
    lines: Vec<u64>,
    subtasks: Vec<Subtask>,
    /// The first row that looks like a sum: its line and name.
    sum: Option<(u64, String)>,
}

impl<'a> Table<'a> {
    pub fn new(wishes: &'a Wishes) -> Self {
        let shared_words = wishes.kernel.len();
        Self {
            wishes,
            columns: Vec::new(),
            shared_words,
            scale: 1,
            total: 0,
            lines: Vec::new(),
            subtasks: Vec::new(),
            sum: None,
        }
    }

    /// Defines the columns from a header row.
    pub fn begin(&mut self, header: &[&[u8]]) -> Result<(), ListProblem> {
        let names: Vec<&[u8]> = header.iter().map(|name| name.trim_ascii()).collect();
        if let Some((_, theirs)) =
            self.wishes.columns.iter().find(|(_, theirs)| !names.contains(&theirs.as_bytes()))
        {
            return Err(ListProblem::NoColumn { column: theirs.escape_debug().to_string() });
        }
        for name in names {
            let role = self.role(name)?;
            if let Some(other) =
                self.columns.iter().find(|other| other.role == role && role != Role::Nameless)
            {
                return Err(match &role {
                    Role::Parameter(variable) if other.name != name => ListProblem::SameVariable {
                        one: shown(&other.name),
                        other: shown(name),
                        variable: shown(variable.get(1..variable.len() - 1).unwrap_or_default()),
                    },
                    _ => ListProblem::ColumnTwice { column: shown(name) },
                });
            }
            self.columns.push(Column { name: name.to_vec(), role });
        }
        let kernel = &self.wishes.kernel;
        let has_value = |word: &Vec<u8>| self.pieces(word).any(|piece| piece.is_err());
        self.shared_words = kernel.iter().skip(1).position(has_value).map_or(kernel.len(), |at| at + 1);
        Ok(())
    }

    fn role(&self, name: &[u8]) -> Result<Role, ListProblem> {
        if let Some((ours, _)) = self.wishes.columns.iter().find(|(_, theirs)| theirs.as_bytes() == name) {
            return Ok(known(ours.as_bytes()).map_or(Role::Nameless, Role::Known));
        }
        let is_renamed = |column: &str| self.wishes.columns.iter().any(|(ours, _)| ours == column);
        if let Some(column) = known(name).filter(|column| !is_renamed(column)) {
            return Ok(Role::Known(column));
        }
        if name.is_empty() {
            return Ok(Role::Nameless);
        }
        if std::str::from_utf8(name).is_ok_and(|text| text.replace(',', ".").parse::<f64>().is_ok()) {
            return Err(ListProblem::NoHeader { value: shown(name) });
        }
        if name.contains(&0) {
            return Err(ListProblem::Nul { column: 1 });
        }
        let letter = |byte: &u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_uppercase() } else { b'_' };
        let mut variable = vec![VARIABLE_MARK];
        variable.extend(b"DC_PARAM_");
        variable.extend(name.iter().map(letter));
        variable.push(b'=');
        Ok(Role::Parameter(variable))
    }

    /// The index of the column with this name; `None` if the first row did not have it.
    pub fn column(&self, name: &[u8]) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }

    /// Splits a word into literal text (`Ok`) and the indices of the columns that it names in braces (`Err`).
    fn pieces<'w>(&'w self, word: &'w [u8]) -> impl Iterator<Item = Result<&'w [u8], usize>> {
        let mut rest = word;
        std::iter::from_fn(move || {
            let begin = rest.iter().position(|byte| *byte == b'{').unwrap_or(rest.len());
            if begin > 0 {
                let (text, after) = rest.split_at(begin);
                rest = after;
                return Some(Ok(text));
            }
            let end = rest.iter().position(|byte| *byte == b'}');
            if let Some((column, end)) = end.and_then(|end| Some((self.column(rest.get(1..end)?)?, end))) {
                rest = rest.get(end + 1..).unwrap_or_default();
                return Some(Err(column));
            }
            let (brace, after) = rest.split_at_checked(1)?;
            rest = after;
            Some(Ok(brace))
        })
    }

    pub fn add(&mut self, line: u64, row: Row<'_>) -> Result<(), ListProblem> {
        let value = |at: usize| row.values.get(at).copied().unwrap_or_default();
        self.sum = self.sum.take().or_else(|| Some((line, as_sum(value(0).trim_ascii())?)));
        let of = |column: &'static str| {
            self.columns.iter().position(|it| it.role == Role::Known(column)).map(|at| value(at).trim_ascii())
        };
        if let Some(at) = (0..row.values.len()).find(|at| {
            *at > 0
                && self.columns.get(*at).is_none_or(|it| it.role == Role::Nameless)
                && !value(*at).trim_ascii().is_empty()
        }) {
            return Err(ListProblem::Nameless { value: shown(value(at)) });
        }
        let name = of("name").map(try_name).transpose()?;
        // The subtask's name in messages.
        let shown_name = name.clone().unwrap_or_else(|| self.subtasks.len().to_string());
        let said = |column| of(column).filter(|text| !text.is_empty());
        let cores = said("cores").map(|text| try_cores(&shown_name, text)).transpose()?;
        let mem_bytes = said("mem").map(|text| try_mem(&shown_name, text)).transpose()?.unwrap_or(0);
        let own = match row.args {
            Some(args) => args,
            None => {
                let at = self.columns.iter().position(|it| it.role == Role::Known("args"));
                try_args(&shown_name, at.map(value).unwrap_or_default())?
            }
        };
        let mut args: Vec<Vec<u8>> = Vec::new();
        for (at, column) in self.columns.iter().enumerate() {
            args.extend(column.variable().map(|variable| [variable, value(at).trim_ascii()].concat()));
        }
        for word in self.wishes.kernel.get(self.shared_words..).unwrap_or_default() {
            let pieces =
                self.pieces(word).map(|piece| piece.unwrap_or_else(|column| value(column).trim_ascii()));
            args.push(pieces.collect::<Vec<_>>().concat());
        }
        args.extend(own);
        if let Some(arg) = args.iter().find(|arg| arg.iter().skip(1).any(|byte| *byte == 0) || **arg == [0]) {
            return Err(wrong(&shown_name, "args", arg, "text without a NUL byte"));
        }
        let cells = match of("cells") {
            Some(text) => self.try_cells(&shown_name, text)?,
            None => self.scale,
        };
        let cores = cores.unwrap_or(self.wishes.default_cores.max(1));
        let (name, args) = (name.map(Into::into), args.into_iter().collect());
        self.push(line, Subtask { name, mem_bytes, args, ..Subtask::plain(cells, cores) })
    }

    pub fn push(&mut self, line: u64, subtask: Subtask) -> Result<(), ListProblem> {
        let name = || subtask.name.as_deref().map_or_else(|| self.subtasks.len().to_string(), str::to_owned);
        self.total = self
            .total
            .checked_add(subtask.cells)
            .ok_or_else(|| ListProblem::TotalOverflow { name: name() })?;
        if self.subtasks.len() >= u32::MAX as usize {
            return Err(ListProblem::TooMany);
        }
        self.sum = self.sum.take().or_else(|| Some((line, as_sum(subtask.name.as_deref()?.as_bytes())?)));
        self.lines.push(line);
        self.subtasks.push(subtask);
        Ok(())
    }

    /// Parses a cell count as spreadsheets write it: 40310.0 is an integer. The first fraction scales all counts by
    /// `FRACTION_SCALE`.
    fn try_cells(&mut self, name: &str, text: &[u8]) -> Result<u64, ListProblem> {
        let is_separator = |c: char| ",.'".contains(c) || c.is_whitespace();
        let bad = || {
            let is_grouped =
                String::from_utf8_lossy(text).split_once(is_separator).is_some_and(|(high, low)| {
                    is_number(high.as_bytes())
                        && low.split(is_separator).all(|it| it.len() == 3 && is_number(it.as_bytes()))
                });
            let wanted = if is_grouped {
                "a number without thousands separators"
            } else {
                "a number from 0 to 18446744073709551615"
            };
            wrong(name, "cells", text, wanted)
        };
        let overflow = || ListProblem::TotalOverflow { name: name.to_owned() };
        if is_number(text) {
            return number(text).ok_or_else(bad)?.checked_mul(self.scale).ok_or_else(overflow);
        }
        let text = std::str::from_utf8(text).map_err(|_| bad())?;
        let value = text.parse::<f64>().ok().filter(|value| (0.0..9e15).contains(value)).ok_or_else(bad)?;
        if self.scale == 1 && value.fract() != 0.0 {
            self.scale = PARTS;
            self.total = self.total.checked_mul(PARTS).ok_or_else(overflow)?;
            self.subtasks.iter_mut().for_each(|subtask| subtask.cells *= PARTS);
        }
        let cells = (value * self.scale as f64).round() as u64;
        Ok(if value > 0.0 { cells.max(1) } else { 0 })
    }

    /// Returns the list, after checking that it is not empty and names are unique.
    pub fn finish(self) -> Result<List, ListError> {
        if self.subtasks.is_empty() {
            return Err(ListError::Empty);
        }
        if let Some((line, problem)) = self.second_of_a_name() {
            return Err(ListError::Line { line, problem });
        }
        let names = |is_wanted: fn(&Column) -> bool| {
            self.columns.iter().filter(move |it| is_wanted(it)).map(|it| &it.name)
        };
        let parameters = names(|column| column.variable().is_some()).cloned().collect();
        let listed: Vec<_> =
            names(|column| matches!(column.role, Role::Parameter(_))).map(|name| shown(name)).collect();
        let mut notes = Vec::new();
        if !listed.is_empty() {
            notes.push(format!("columns taken as parameters: {}", listed.join(", ")));
        }
        for name in self.unknown_names() {
            notes.push(format!("{{{name}}} is no column, and is given to the kernel as typed"));
        }
        if self.scale > 1 {
            notes.push(format!("some cells are fractions: all are multiplied by {PARTS}"));
        }
        if let Some((line, name)) = &self.sum {
            let row = if self.lines.last() == Some(line) {
                "the last row".to_owned()
            } else {
                format!("line {line}")
            };
            notes.push(format!("{row}, {name}, is run as a subtask: take it out if it is a sum"));
        }
        Ok(List { subtasks: self.subtasks, shared_words: self.shared_words, parameters, notes })
    }

    /// Names in braces in the kernel's arguments that match no column. `${name}` is left to the shell.
    fn unknown_names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for word in self.wishes.kernel.iter().skip(1).filter(|_| !self.columns.is_empty()) {
            let word = String::from_utf8_lossy(word);
            for (at, _) in word.match_indices('{').filter(|(at, _)| !word[..*at].ends_with('$')) {
                let name = word[at + 1..].split_once('}').map_or("", |(name, _)| name);
                let is_word = name.starts_with(char::is_alphabetic)
                    && name.chars().all(|c| c.is_alphanumeric() || "_- ".contains(c));
                if is_word && self.column(name.as_bytes()).is_none() {
                    names.insert(name.to_owned());
                }
            }
        }
        names
    }

    /// Returns the line and error of the first subtask that repeats a name.
    fn second_of_a_name(&self) -> Option<(u64, ListProblem)> {
        let name = |at: &u32| self.subtasks.get(*at as usize).and_then(|subtask| subtask.name.as_deref());
        let mut order: Vec<u32> = (0..self.subtasks.len() as u32).filter(|at| name(at).is_some()).collect();
        order.sort_by_key(|at| (name(at), *at));
        let pairs = order.windows(2).filter_map(|pair| <[u32; 2]>::try_from(pair).ok());
        let [first, second] =
            pairs.filter(|[one, other]| name(one) == name(other)).min_by_key(|pair| pair[1])?;
        let line = |at: u32| self.lines.get(at as usize).copied().unwrap_or(0);
        let name = name(&second).unwrap_or_default().to_owned();
        Some((line(second), ListProblem::NameTwice { name, first_line: line(first) }))
    }
}

pub(super) fn try_name(text: &[u8]) -> Result<String, ListProblem> {
    label(text).ok_or_else(|| ListProblem::Label { name: shown(text) })
}

/// Returns the text, escaped, if it labels a row of totals.
fn as_sum(text: &[u8]) -> Option<String> {
    let word = text.strip_suffix(b":").unwrap_or(text);
    SUMS.iter().any(|sum| word.eq_ignore_ascii_case(sum.as_bytes())).then(|| shown(text))
}

fn wrong(name: &str, column: &'static str, text: &[u8], wanted: &'static str) -> ListProblem {
    ListProblem::Value { name: name.to_owned(), column, value: shown(text), wanted }
}

fn try_cores(name: &str, text: &[u8]) -> Result<u32, ListProblem> {
    // pandas writes whole numbers with `.0` if the column has gaps.
    let value = if is_number(text) { number(text) } else { whole(text) };
    let value = value.and_then(|n| u32::try_from(n).ok()).filter(|n| *n > 0);
    value.ok_or_else(|| wrong(name, "cores", text, "a whole number from 1 to 4294967295"))
}

fn try_mem(name: &str, text: &[u8]) -> Result<u64, ListProblem> {
    let digits = whole(text).map(|megabytes| megabytes.to_string());
    let value = digits.as_deref().or(std::str::from_utf8(text).ok()).and_then(|text| size::parse(text).ok());
    value.ok_or_else(|| wrong(name, "mem", text, "a number of megabytes, or one with K, M, G or T"))
}

/// Splits a field into arguments, with the quoting rules of a plain list.
pub(super) fn try_args(name: &str, text: &[u8]) -> Result<Vec<Vec<u8>>, ListProblem> {
    let mut fields = Fields::of_args(text);
    let mut next = || fields.try_next().map_err(|_| ListProblem::ArgsQuote { name: name.to_owned() });
    std::iter::from_fn(|| next().map(|field| field.map(|field| field.value)).transpose()).collect()
}
