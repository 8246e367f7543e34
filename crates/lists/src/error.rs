//! Errors in a list, and their messages.

use super::NAME_BYTES_MAX;
use dc_model::syntax::text::EncodingError;

/// Why bytes are not a valid list of subtasks.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SubtaskListError {
    #[error("the list has no subtasks; a table is a header, such as lr,seed, and a line for each")]
    Empty,
    #[error("the list has no commands; each line is one")]
    NoCommands,
    #[error("there are no weights; each line has the number of a rank")]
    NoWeights,
    #[error("the list has more lines than the {} subtasks of a job: split it", dc_model::job::SUBTASKS_MAX)]
    TooLong,
    #[error(transparent)]
    Encoding(#[from] EncodingError),
    #[error("{{{name}}} is no column ({columns}); write {{{{{name}}}}} to give the program {{{name}}}")]
    UnknownPlaceholder {
        name: String,
        /// A clause that says which columns there are.
        columns: String,
    },
    /// A line is invalid, and no line looks like one of a plain list.
    #[error("line {line}: {problem}; if these lines are commands, --commands runs each by a shell")]
    LooksLikeCommands {
        /// The line's number, from 1.
        line: u64,
        problem: ListLineError,
    },
    #[error("line {line}: {problem}")]
    InvalidLine {
        /// The line's number, from 1.
        line: u64,
        problem: ListLineError,
    },
}

/// An error in one line of a subtask list. Text from the file is escaped, and shortened if long.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ListLineError {
    #[error("there are more than {} columns: pass such data in a file of its own", super::table::COLUMNS_MAX)]
    TooManyColumns,
    /// A NUL byte, which no argument can hold.
    #[error("a NUL byte in column {column}; this is not a text file")]
    NulByte {
        /// 1-based byte position in the line.
        column: usize,
    },
    #[error("the quote in column {column} is not closed on this line")]
    UnclosedQuote {
        /// 1-based byte position in the line.
        column: usize,
    },
    #[error("\"{found}\" is not a weight: wanted a number, 0 or more")]
    InvalidWeight { found: String },
    #[error(
        "\"{name}\" is not a name: 1 to {NAME_BYTES_MAX} of A-Z a-z 0-9 . _ -, the first neither '.' nor '-'; in quotes it may have other characters"
    )]
    InvalidName { name: String },
    #[error(
        "\"{name}\" is not a name: 1 to {NAME_BYTES_MAX} bytes of text on one line, the first neither '.' nor '-'"
    )]
    InvalidLabel { name: String },
    #[error("{name} is the name of line {first_line} already; names are unique")]
    DuplicateName { name: String, first_line: u64 },
    #[error("{name} has no cost after it; for a list of values, name the file .csv and put a header above")]
    NoCells { name: String },
    #[error("{name} (column {column}): its cells are negative: \"{cells}\"")]
    CellsNegative {
        name: String,
        /// 1-based byte position in the line.
        column: usize,
        cells: String,
    },
    #[error("{name} (column {column}): its cells are not a whole number: \"{cells}\"")]
    CellsNotInteger {
        name: String,
        /// 1-based byte position in the line.
        column: usize,
        cells: String,
    },
    /// The cell count does not fit in 64 bits.
    #[error("{name} (column {column}): its cells are above {}: \"{cells}\"", u64::MAX)]
    CellsOverflow {
        name: String,
        /// 1-based byte position in the line.
        column: usize,
        cells: String,
    },
    /// The running total of cells does not fit in 64 bits.
    #[error("with {name} the cells of all subtasks are above {}", u64::MAX)]
    TotalOverflow { name: String },
    #[error("{name} (column {column}): it needs at least 1 core (quote an argument that is a number)")]
    NoCores {
        name: String,
        /// 1-based byte position in the line.
        column: usize,
    },
    /// A number of cores that overflows.
    #[error(
        "{name} (column {column}): \"{cores}\" is not a number of cores (quote an argument that is a number)"
    )]
    CoresOverflow {
        name: String,
        /// 1-based byte position in the line.
        column: usize,
        cores: String,
    },
    /// A table without a header.
    #[error("\"{value}\" is not a column name: put a header above, such as lr,seed")]
    NoHeader { value: String },
    #[error(
        "this line or line {other_line} may be the header: make the header the first line, or use one of its columns in the command, as {{NAME}}"
    )]
    AmbiguousHeader { other_line: u64 },
    #[error(
        "this may be a table's header or a remark above a plain list: remove the # from a header, or write \"# name cells\" for a plain list"
    )]
    TableOrPlainList,
    #[error(
        "{value} may be a value or a comment: put a value in quotes, or a space after the # of a comment"
    )]
    RowOrComment { value: String },
    #[error("this row is the sum of those above: delete it, or move it to the top if it is a subtask")]
    TotalRow,
    /// Values in a column whose name is empty.
    #[error("\"{value}\" is in a column without a name")]
    UnnamedColumn { value: String },
    /// Two columns that result in the same environment variable.
    #[error("the columns {one} and {other} are both {variable}: rename one")]
    VariableClash { one: String, other: String, variable: String },
    /// A key that the first object does not have.
    #[error("\"{column}\" is not in the first object; all must have the same keys")]
    UnexpectedKey { column: String },
    /// `--columns` renames a column that does not exist.
    #[error("--columns: the header has no column {column}")]
    MissingColumn { column: String },
    #[error("the column {column} is there twice")]
    DuplicateColumn { column: String },
    /// A row's field count differs from the header's.
    #[error(
        "the number of fields is {found}, in the header it is {expected}; a field with a comma must be \
         quoted"
    )]
    FieldCount { found: usize, expected: usize },
    /// An unclosed quoted field.
    #[error("a quoted field that begins in this line is not closed")]
    UnclosedField,
    #[error("{name}: a quote in its args is not closed")]
    UnclosedQuoteInArgs { name: String },
    #[error(
        "{value} is ambiguous in a table with semicolons: save it without thousands separators, or with commas between the columns"
    )]
    AmbiguousNumber { value: String },
    #[error("{name}: \"{value}\" is wrong for {column}: {expected} is needed")]
    InvalidValue { name: String, column: &'static str, value: String, expected: &'static str },
    /// Text that is not a JSON object.
    #[error("column {column}: {why}")]
    InvalidJson {
        /// 1-based byte position.
        column: usize,
        why: String,
    },
    #[error("more than {} subtasks", u32::MAX)]
    TooManySubtasks,
}
