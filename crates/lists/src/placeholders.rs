//! The names by which a job's command refers to the columns of its table.

use super::SubtaskListOptions;
use dc_model::args::parameter_entry_prefix;

/// Words with which a statement of awk begins, so that `{print}` and `{print NF}` are programs.
const AWK_STATEMENTS: [&str; 10] =
    ["print", "printf", "next", "nextfile", "exit", "getline", "delete", "return", "break", "continue"];

/// A part of one of the command's words.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WordPiece<'a> {
    Text(&'a [u8]),
    /// The index of the column whose value stands here.
    Column(usize),
    /// A name in braces that is no column.
    Unknown(&'a [u8]),
}

/// Splits a word at its placeholders. `${name}` is the shell's, and `{{name}}` is the text `{name}` unless that is a column.
pub(super) fn split_word<'a>(word: &'a [u8], columns: &[&[u8]]) -> Vec<WordPiece<'a>> {
    let mut pieces = Vec::new();
    let mut text_start = 0;
    for open in (0..word.len()).filter(|at| word[*at] == b'{') {
        let Some(length) = word[open..].iter().position(|byte| *byte == b'}') else { break };
        let before = &word[..open];
        let name = &word[open + 1..open + length];
        let after = open + length + 1;
        if open < text_start || name.is_empty() || before.ends_with(b"$") {
            continue;
        }
        let is_doubled = before.ends_with(b"{") && word[after..].starts_with(b"}");
        let piece = match columns.iter().position(|column| column.eq_ignore_ascii_case(name)) {
            Some(column) => WordPiece::Column(column),
            None if !looks_like_column(name) && !is_formatted_column(name, columns) => continue,
            None if is_doubled => WordPiece::Text(name),
            None => WordPiece::Unknown(name),
        };
        pieces.extend([WordPiece::Text(&word[text_start..open]), piece]);
        text_start = after;
    }
    pieces.push(WordPiece::Text(&word[text_start..]));
    pieces
}

fn looks_like_column(name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name);
    let first_word = name.split(' ').next().unwrap_or_default();
    name.starts_with(char::is_alphabetic)
        && name.chars().all(|letter| letter.is_alphanumeric() || "_- ".contains(letter))
        && !AWK_STATEMENTS.contains(&first_word)
}

/// Whether a name is a column with a format of Python, as `x:03d` is. Left as it is, all rows would share that word.
fn is_formatted_column(name: &[u8], columns: &[&[u8]]) -> bool {
    let Some((column, format)) = str::from_utf8(name).ok().and_then(|name| name.split_once(':')) else {
        return false;
    };
    let width = format
        .strip_suffix(['d', 'e', 'f', 'g', 's'])
        .or(format.strip_prefix('0').filter(|rest| !rest.is_empty()));
    columns.iter().any(|known| known.eq_ignore_ascii_case(column.as_bytes()))
        && width.is_some_and(|width| {
            width.chars().all(|letter| letter.is_ascii_digit() || "<>.".contains(letter))
        })
}

impl SubtaskListOptions {
    /// Whether the command takes a value from a column of this name, by a placeholder or by its variable.
    pub(super) fn uses_column(&self, column: &[u8]) -> bool {
        let entry = parameter_entry_prefix(column);
        let variable = &entry[1..entry.len() - 1];
        self.kernel.iter().skip(1).any(|word| {
            let mut identifiers = word.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
            identifiers.any(|identifier| identifier == variable)
                || split_word(word, &[column]).contains(&WordPiece::Column(0))
        })
    }

    /// Whether the command line has the name of this column, in the command or in `--columns`.
    pub(super) fn names_column(&self, column: &[u8]) -> bool {
        self.uses_column(column) || self.columns.iter().any(|(_, theirs)| theirs.as_bytes() == column)
    }
}
