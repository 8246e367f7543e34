//! Lists of subtasks for `--subtasks`: plain, CSV and JSON, as various programs save them; also lists of
//! commands. Table columns that dc does not know are parameters: they are available in the kernel's arguments
//! and in each subtask's environment.

mod commands;
mod csv;
mod decimals;
mod error;
mod jsonl;
mod plain;
mod table;
mod text;
mod weights;

pub use commands::parse_commands;
pub use error::{ListLineError, SubtaskListError};
pub use text::normalize_text as decoded;
pub use weights::parse_weights;

use dc_model::Subtask;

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

/// The file format of a subtask list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubtaskListFormat {
    /// Lines of fields separated by spaces.
    Plain,
    Csv,
    JsonLines,
}

impl SubtaskListFormat {
    /// Determines the format by the file's extension, or else by the first characters: in a plain list no
    /// name begins with a bracket or contains a comma.
    #[must_use]
    pub fn detect(extension: Option<&str>, bytes: &[u8]) -> Self {
        match extension.map(str::to_ascii_lowercase).as_deref() {
            Some("csv" | "tsv") => return Self::Csv,
            Some("json" | "jsonl" | "ndjson") => return Self::JsonLines,
            _ => {}
        }
        let text = text::normalize_text(bytes);
        if matches!(text.trim_ascii_start().first(), Some(b'{' | b'[')) {
            return Self::JsonLines;
        }
        let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let first =
            lines.into_iter().find(|line| !line.is_empty() && !line.starts_with(b"#")).unwrap_or_default();
        let word = first.split(|byte| plain::is_blank(*byte)).next().unwrap_or_default();
        let is_column = |field: &[u8]| table::builtin_column(field).is_some();
        let has_tabs = first.split(|byte| *byte == b'\t').filter(|field| is_column(field)).count() > 1;
        if word.contains(&b',') || word.contains(&b';') || has_tabs { Self::Csv } else { Self::Plain }
    }
}

/// Parses a subtask list in the given format.
pub fn parse_list(
    format: SubtaskListFormat,
    bytes: &[u8],
    options: &SubtaskListOptions,
) -> Result<SubtaskList, SubtaskListError> {
    let text = text::normalize_text(bytes);
    match format {
        SubtaskListFormat::Plain => plain::parse_plain(&text, options),
        SubtaskListFormat::Csv => csv::parse_csv(&text, options),
        SubtaskListFormat::JsonLines => jsonl::parse_json(&text, options),
    }
}

/// Parses a subtask name from a table or from quotes: any single line of text that does not start like a relative path
/// or an option. Invalid UTF-8 is read as Latin-1, which older spreadsheets write.
#[must_use]
pub fn parse_label(text: &[u8]) -> Option<String> {
    let latin = || text.iter().copied().map(char::from).collect();
    let name: String = std::str::from_utf8(text).map_or_else(|_| latin(), str::to_owned);
    let is_plain = dc_model::syntax::escape::escape_controls(&name) == name
        && name.trim() == name
        && !name.starts_with(['.', '-']);
    (is_plain && (1..=NAME_BYTES_MAX).contains(&name.len())).then_some(name)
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
