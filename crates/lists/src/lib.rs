//! Lists of subtasks for `--subtasks`: plain, CSV and JSON, as various programs save them; also lists of
//! commands. Table columns that dc does not know are parameters: they are available in the kernel's arguments
//! and in each subtask's environment.

mod commands;
mod csv;
mod decimals;
mod error;
mod format;
mod header;
mod jsonl;
mod placeholders;
mod plain;
mod rows;
mod table;
mod totals;
mod weights;

pub use commands::parse_commands;
pub use error::{ListLineError, SubtaskListError};
pub use format::SubtaskListFormat;
pub use weights::parse_weights;

use dc_model::Subtask;
use dc_model::syntax::text::FileText;

#[cfg(test)]
#[path = "list_tests.rs"]
mod tests;

/// The longest name of a subtask, in bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// Options for reading a list of subtasks.
#[derive(Clone, Debug, Default)]
pub struct SubtaskListOptions {
    /// Cores of a subtask that does not set its own; 0 counts as 1.
    pub default_cores: u32,
    /// Renamed columns: dc's name, and the name in the table.
    pub columns: Vec<(String, String)>,
    /// The kernel and its arguments, in which `{column}` stands for a subtask's value.
    pub kernel: Vec<Vec<u8>>,
}

/// A parsed list of subtasks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SubtaskList {
    /// All subtasks, including those of cost 0. A subtask's id is its position in the list.
    pub subtasks: Vec<Subtask>,
    /// Number of leading words of the kernel's command that all subtasks share. The remaining words precede each
    /// subtask's own arguments.
    pub shared_word_count: usize,
    /// Names of the parameter columns, as spelt in the list.
    pub parameters: Vec<Vec<u8>>,
    /// Hints for the user about how the list was read, one line each.
    pub notes: Vec<String>,
}

/// Reads a subtask list in the format that its file's extension or its first lines show.
pub fn read_list(
    extension: Option<&str>,
    bytes: &[u8],
    options: &SubtaskListOptions,
) -> Result<SubtaskList, SubtaskListError> {
    let text = FileText::decode(bytes).exact()?;
    // JSON may have many lines for a row.
    if !text.trim_start().starts_with('[') {
        check_line_count(&text)?;
    }
    let format = SubtaskListFormat::detect(extension, text.as_bytes(), options)?;
    parse_list(format, text.as_bytes(), options)
}

/// Refuses a list that no job can take, before its rows fill the memory. One line may be a header.
fn check_line_count(text: &str) -> Result<(), SubtaskListError> {
    let lines_max = dc_model::job::SUBTASKS_MAX as usize + 1;
    let mut lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    if text.len() > 2 * lines_max && lines.nth(lines_max).is_some() {
        Err(SubtaskListError::TooLong)
    } else {
        Ok(())
    }
}

/// Parses the decoded text of a subtask list in the given format.
pub fn parse_list(
    format: SubtaskListFormat,
    text: &[u8],
    options: &SubtaskListOptions,
) -> Result<SubtaskList, SubtaskListError> {
    match format {
        SubtaskListFormat::Plain => plain::parse_plain(text, options),
        SubtaskListFormat::Csv => csv::parse_table(text, csv::detect_separator(text, options), options),
        SubtaskListFormat::Spaced => csv::parse_table(text, b' ', options),
        SubtaskListFormat::JsonLines => jsonl::parse_json(text, options),
    }
}

/// Parses a subtask name from a table or from quotes: any single line of text that does not start like a relative path
/// or an option.
#[must_use]
pub fn parse_label(text: &[u8]) -> Option<String> {
    let name = std::str::from_utf8(text).ok()?;
    let is_plain = dc_model::syntax::escape::escape_controls(name) == name
        && name.trim() == name
        && !name.starts_with(['.', '-']);
    (is_plain && (1..=NAME_BYTES_MAX).contains(&name.len())).then(|| name.to_owned())
}

/// Whether a text is a valid name of a job, or of a subtask without quotes: such names are safe in messages, paths
/// and environments.
#[must_use]
pub fn is_valid_name(text: &[u8]) -> bool {
    let letters = text.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'));
    letters && (1..=NAME_BYTES_MAX).contains(&text.len()) && !matches!(text.first(), Some(b'.' | b'-'))
}

/// Escapes and shortens text from the file for an error message.
fn escape_for_message(text: &[u8]) -> String {
    let head = text.get(..NAME_BYTES_MAX + 1).unwrap_or(text);
    let more = if head.len() < text.len() { "…" } else { "" };
    format!("{}{more}", head.escape_ascii())
}
