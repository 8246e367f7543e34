//! Builds the subtasks for every format of list: checks that names are unique and that the total number of
//! cells fits. Classifies the columns of a table: dc's own, or parameters of the subtasks.

use super::header::has_number;
use super::placeholders::{WordPiece, split_word};
use super::plain::{FieldTokenizer, is_number, parse_digits, parse_integral_float};
use super::totals::ends_with_total;
use super::{
    ListLineError, SubtaskList, SubtaskListError, SubtaskListOptions, escape_for_message, parse_label,
};
use dc_model::Subtask;
use dc_model::args::parameter_entry_prefix;
use dc_model::syntax::size;

/// A spreadsheet has no more columns either.
pub(super) const COLUMNS_MAX: usize = 16_384;
const BUILTIN_COLUMNS: [&str; 5] = ["name", "cells", "cores", "mem", "args"];
/// If any cell count has a fraction, all cell counts are multiplied by this factor.
const FRACTION_SCALE: u64 = 1000;
/// The name of the memory column. It is also passed as a parameter, because in ensembles `mem` names the member.
const MEM_COLUMN: &str = "mem";

/// Maps a header's field to one of dc's columns.
pub(super) fn builtin_column(field: &[u8]) -> Option<&'static str> {
    BUILTIN_COLUMNS.into_iter().find(|column| field.trim_ascii().eq_ignore_ascii_case(column.as_bytes()))
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum ListColumnRole {
    Builtin(&'static str),
    Parameter,
    Unnamed,
}

#[derive(Clone, Debug)]
struct ListColumn {
    name: Vec<u8>,
    role: ListColumnRole,
    /// The `NAME=` prefix of the environment variable of a column that is passed as a parameter.
    variable: Option<Vec<u8>>,
}

/// The fields of a row, by column.
pub(super) struct ListRow<'a> {
    /// The text of each column; missing fields are empty.
    pub values: &'a [&'a [u8]],
    /// The arguments, if the format has a list for them.
    pub args: Option<Vec<Vec<u8>>>,
}

/// Collects and validates the subtasks of a list, whatever its format.
pub(super) struct SubtaskListBuilder<'a> {
    options: &'a SubtaskListOptions,
    columns: Vec<ListColumn>,
    /// The words of the command from the first that differs from what was typed.
    command: Vec<Vec<WordPiece<'a>>>,
    cell_scale: u64,
    total_cells: u64,
    /// The line of each subtask.
    lines: Vec<u64>,
    subtasks: Vec<Subtask>,
}

impl<'a> SubtaskListBuilder<'a> {
    pub fn new(options: &'a SubtaskListOptions) -> Self {
        Self {
            options,
            columns: Vec::new(),
            command: Vec::new(),
            cell_scale: 1,
            total_cells: 0,
            lines: Vec::new(),
            subtasks: Vec::new(),
        }
    }

    /// Defines the columns from a header row.
    pub fn set_header(&mut self, header: &[&[u8]]) -> Result<(), ListLineError> {
        if header.len() > COLUMNS_MAX {
            return Err(ListLineError::TooManyColumns);
        }
        let names: Vec<&[u8]> = header.iter().map(|name| name.trim_ascii()).collect();
        if let Some((_, theirs)) =
            self.options.columns.iter().find(|(_, theirs)| !names.contains(&theirs.as_bytes()))
        {
            return Err(ListLineError::MissingColumn { column: theirs.escape_debug().to_string() });
        }
        for name in names {
            let role = self.classify_column(name)?;
            let is_parameter = match role {
                ListColumnRole::Parameter => true,
                ListColumnRole::Builtin(MEM_COLUMN) => builtin_column(name) == Some(MEM_COLUMN),
                ListColumnRole::Builtin("cells" | "cores") => self.options.uses_column(name),
                ListColumnRole::Builtin(_) | ListColumnRole::Unnamed => false,
            };
            let variable = is_parameter.then(|| parameter_entry_prefix(name));
            for other in &self.columns {
                let is_same_builtin = matches!(role, ListColumnRole::Builtin(_)) && other.role == role;
                if is_same_builtin || !name.is_empty() && other.name == name {
                    return Err(ListLineError::DuplicateColumn { column: escape_for_message(name) });
                }
                if let Some(variable) = variable.as_ref().filter(|_| other.variable == variable) {
                    return Err(ListLineError::VariableClash {
                        one: escape_for_message(&other.name),
                        other: escape_for_message(name),
                        variable: escape_for_message(&variable[1..variable.len() - 1]),
                    });
                }
            }
            self.columns.push(ListColumn { name: name.to_vec(), role, variable });
        }
        self.parse_command();
        Ok(())
    }

    /// Finds the placeholders in the command, once the columns are known.
    pub fn parse_command(&mut self) {
        let columns: Vec<&[u8]> = self.columns.iter().map(|column| &column.name[..]).collect();
        let words = self.options.kernel.iter().skip(1).map(|word| split_word(word, &columns));
        self.command = words.skip_while(|pieces| pieces.len() == 1).collect();
    }

    /// The words of the command that a row with these values does not share with the others.
    pub fn command_words(&self, values: &[&[u8]]) -> Vec<Vec<u8>> {
        let mut words = Vec::new();
        for pieces in &self.command {
            let mut word = Vec::new();
            for piece in pieces {
                word.extend(match *piece {
                    WordPiece::Text(text) | WordPiece::Unknown(text) => text,
                    WordPiece::Column(column) => values.get(column).copied().unwrap_or_default(),
                });
            }
            words.push(word);
        }
        words
    }

    fn classify_column(&self, name: &[u8]) -> Result<ListColumnRole, ListLineError> {
        if let Some((ours, _)) = self.options.columns.iter().find(|(_, theirs)| theirs.as_bytes() == name) {
            return Ok(
                builtin_column(ours.as_bytes()).map_or(ListColumnRole::Unnamed, ListColumnRole::Builtin)
            );
        }
        let is_renamed = |column: &str| self.options.columns.iter().any(|(ours, _)| ours == column);
        match builtin_column(name).filter(|column| !is_renamed(column)) {
            // The program would get these arguments twice.
            Some("args") if self.options.uses_column(name) => return Ok(ListColumnRole::Parameter),
            Some(column) => return Ok(ListColumnRole::Builtin(column)),
            None => {}
        }
        if name.is_empty() {
            return Ok(ListColumnRole::Unnamed);
        }
        if has_number(&[name]) {
            return Err(ListLineError::NoHeader { value: escape_for_message(name) });
        }
        if name.contains(&0) {
            return Err(ListLineError::NulByte { column: 1 });
        }
        Ok(ListColumnRole::Parameter)
    }

    /// The index of the column with this name; `None` if the first row did not have it.
    pub fn column_index(&self, name: &[u8]) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }

    pub fn add_row(&mut self, line: u64, row: ListRow<'_>) -> Result<(), ListLineError> {
        let value = |at: usize| row.values.get(at).copied().unwrap_or_default();
        let of = |column: &'static str| {
            self.columns
                .iter()
                .position(|it| it.role == ListColumnRole::Builtin(column))
                .map(|at| value(at).trim_ascii())
        };
        if let Some(at) = (0..row.values.len()).find(|at| {
            *at > 0
                && self.columns.get(*at).is_none_or(|it| it.role == ListColumnRole::Unnamed)
                && !value(*at).trim_ascii().is_empty()
        }) {
            return Err(ListLineError::UnnamedColumn { value: escape_for_message(value(at)) });
        }
        let name = of("name").map(parse_name).transpose()?;
        // The subtask's name in messages.
        let shown_name = name.clone().unwrap_or_else(|| self.subtasks.len().to_string());
        let non_empty = |column| of(column).filter(|text| !text.is_empty());
        let cores = non_empty("cores").map(|text| parse_cores(&shown_name, text)).transpose()?;
        let mem_bytes = non_empty("mem").map(|text| parse_mem(&shown_name, text)).transpose()?.unwrap_or(0);
        let own = match row.args {
            Some(args) => args,
            None => {
                let at = self.columns.iter().position(|it| it.role == ListColumnRole::Builtin("args"));
                parse_args(&shown_name, at.map(value).unwrap_or_default())?
            }
        };
        let mut args: Vec<Vec<u8>> = Vec::new();
        for (at, column) in self.columns.iter().enumerate() {
            args.extend(column.variable.as_deref().map(|variable| [variable, value(at)].concat()));
        }
        args.extend(self.command_words(row.values));
        args.extend(own);
        if let Some(arg) = args.iter().find(|arg| arg.iter().skip(1).any(|byte| *byte == 0) || **arg == [0]) {
            return Err(invalid_value(&shown_name, "args", arg, "text without a NUL byte"));
        }
        let is_parameter =
            |it: &ListColumn| it.role == ListColumnRole::Builtin("cells") && it.variable.is_some();
        let cells = match of("cells") {
            // A value that the program gets may be anything, and a row with 0 is a run like any other.
            Some(text) if self.columns.iter().any(is_parameter) => {
                self.parse_cells(&shown_name, text).unwrap_or(1).max(1)
            }
            Some(text) => self.parse_cells(&shown_name, text)?,
            None => self.cell_scale,
        };
        let cores = cores.unwrap_or(self.options.default_cores.max(1));
        let (name, args) = (name.map(Into::into), args.into_iter().collect());
        self.push(line, Subtask { name, mem_bytes, args, ..Subtask::unnamed(cells, cores) })
    }

    pub fn push(&mut self, line: u64, subtask: Subtask) -> Result<(), ListLineError> {
        let name = || subtask.name.as_deref().map_or_else(|| self.subtasks.len().to_string(), str::to_owned);
        self.total_cells = self
            .total_cells
            .checked_add(subtask.cells)
            .ok_or_else(|| ListLineError::TotalOverflow { name: name() })?;
        if self.subtasks.len() >= u32::MAX as usize {
            return Err(ListLineError::TooManySubtasks);
        }
        self.lines.push(line);
        self.subtasks.push(subtask);
        Ok(())
    }

    /// Parses a cell count as spreadsheets write it: 40310.0 is an integer. The first fraction scales all counts by
    /// `FRACTION_SCALE`.
    fn parse_cells(&mut self, name: &str, text: &[u8]) -> Result<u64, ListLineError> {
        let is_separator = |c: char| ",.'".contains(c) || c.is_whitespace();
        let bad = || {
            let is_grouped =
                String::from_utf8_lossy(text).split_once(is_separator).is_some_and(|(high, low)| {
                    is_number(high.as_bytes())
                        && low.split(is_separator).all(|it| it.len() == 3 && is_number(it.as_bytes()))
                });
            let expected = if is_grouped {
                "a number without thousands separators"
            } else {
                "a number from 0 to 18446744073709551615"
            };
            invalid_value(name, "cells", text, expected)
        };
        let overflow = || ListLineError::TotalOverflow { name: name.to_owned() };
        if is_number(text) {
            return parse_digits(text).ok_or_else(bad)?.checked_mul(self.cell_scale).ok_or_else(overflow);
        }
        let text = std::str::from_utf8(text).map_err(|_| bad())?;
        let value = text.parse::<f64>().ok().filter(|value| (0.0..9e15).contains(value)).ok_or_else(bad)?;
        if self.cell_scale == 1 && value.fract() != 0.0 {
            self.cell_scale = FRACTION_SCALE;
            self.total_cells = self.total_cells.checked_mul(FRACTION_SCALE).ok_or_else(overflow)?;
            self.subtasks.iter_mut().for_each(|subtask| subtask.cells *= FRACTION_SCALE);
        }
        let cells = (value * self.cell_scale as f64).round() as u64;
        Ok(if value > 0.0 { cells.max(1) } else { 0 })
    }

    /// Returns the list of subtasks, after checking that it is not empty and names are unique.
    pub fn finish(self) -> Result<SubtaskList, SubtaskListError> {
        if self.subtasks.is_empty() {
            return Err(SubtaskListError::Empty);
        }
        if let Some((line, problem)) = self.find_duplicate_name() {
            return Err(SubtaskListError::InvalidLine { line, problem });
        }
        if ends_with_total(&self.subtasks) {
            let line = self.lines[self.lines.len() - 1];
            return Err(SubtaskListError::InvalidLine { line, problem: ListLineError::TotalRow });
        }
        if let Some(error) = self.find_unknown_placeholder() {
            return Err(error);
        }
        let mut parameters = Vec::new();
        let mut listed = Vec::new();
        for column in self.columns.iter().filter(|column| column.variable.is_some()) {
            parameters.push(column.name.clone());
            if column.role == ListColumnRole::Parameter {
                listed.push(escape_for_message(&column.name));
            }
        }
        let mut notes = Vec::new();
        if !listed.is_empty() {
            notes.push(format!("columns taken as parameters: {}", listed.join(", ")));
        }
        if self.cell_scale > 1 {
            notes.push(format!("some cells are fractions: all are multiplied by {FRACTION_SCALE}"));
        }
        let shared_word_count = self.options.kernel.len() - self.command.len();
        Ok(SubtaskList { subtasks: self.subtasks, shared_word_count, parameters, notes })
    }

    fn find_unknown_placeholder(&self) -> Option<SubtaskListError> {
        let name = self.command.iter().flatten().find_map(|piece| match piece {
            WordPiece::Unknown(name) => Some(String::from_utf8_lossy(name).into_owned()),
            WordPiece::Text(_) | WordPiece::Column(_) => None,
        })?;
        let named = self.columns.iter().filter(|column| !column.name.is_empty());
        let names: Vec<String> = named.map(|column| escape_for_message(&column.name)).collect();
        let columns = match names[..] {
            [] => "the list has no header".to_owned(),
            _ => format!("the header has {}", names.join(", ")),
        };
        Some(SubtaskListError::UnknownPlaceholder { name, columns })
    }

    /// Returns the line and error of the first subtask that repeats a name.
    fn find_duplicate_name(&self) -> Option<(u64, ListLineError)> {
        let name = |at: &u32| self.subtasks.get(*at as usize).and_then(|subtask| subtask.name.as_deref());
        let mut order: Vec<u32> = (0..self.subtasks.len() as u32).filter(|at| name(at).is_some()).collect();
        order.sort_by_key(|at| (name(at), *at));
        let pairs = order.windows(2).filter_map(|pair| <[u32; 2]>::try_from(pair).ok());
        let [first, second] =
            pairs.filter(|[one, other]| name(one) == name(other)).min_by_key(|pair| pair[1])?;
        let line = |at: u32| self.lines.get(at as usize).copied().unwrap_or(0);
        let name = name(&second).unwrap_or_default().to_owned();
        Some((line(second), ListLineError::DuplicateName { name, first_line: line(first) }))
    }
}

pub(super) fn parse_name(text: &[u8]) -> Result<String, ListLineError> {
    parse_label(text).ok_or_else(|| ListLineError::InvalidLabel { name: escape_for_message(text) })
}

fn invalid_value(name: &str, column: &'static str, text: &[u8], expected: &'static str) -> ListLineError {
    ListLineError::InvalidValue { name: name.to_owned(), column, value: escape_for_message(text), expected }
}

fn parse_cores(name: &str, text: &[u8]) -> Result<u32, ListLineError> {
    // pandas writes whole numbers with `.0` if the column has gaps.
    let value = if is_number(text) { parse_digits(text) } else { parse_integral_float(text) };
    let value = value.and_then(|n| u32::try_from(n).ok()).filter(|n| *n > 0);
    value.ok_or_else(|| invalid_value(name, "cores", text, "a whole number from 1 to 4294967295"))
}

fn parse_mem(name: &str, text: &[u8]) -> Result<u64, ListLineError> {
    let digits = parse_integral_float(text).map(|megabytes| megabytes.to_string());
    let value = digits.as_deref().or(std::str::from_utf8(text).ok()).and_then(|text| size::parse(text).ok());
    value.ok_or_else(|| invalid_value(name, "mem", text, "a number of megabytes, or one with K, M, G or T"))
}

/// Splits a field into arguments, with the quoting rules of a plain list.
pub(super) fn parse_args(name: &str, text: &[u8]) -> Result<Vec<Vec<u8>>, ListLineError> {
    let mut fields = FieldTokenizer::for_args(text);
    let mut next =
        || fields.try_next().map_err(|_| ListLineError::UnclosedQuoteInArgs { name: name.to_owned() });
    std::iter::from_fn(|| next().map(|field| field.map(|field| field.value)).transpose()).collect()
}
