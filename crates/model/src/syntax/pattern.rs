//! File name patterns such as `out.%4T`: parsed once, filled in for each rank. The letters are Slurm's, and
//! `%T` is the subtask. `%{lr}` is the subtask's value in the column `lr` of its table.

use crate::{Rank, SubtaskArgs, SubtaskId};
use thiserror::Error;

/// The largest width to which numbers are padded; larger widths are reduced to it.
pub const PAD_WIDTH_MAX: usize = 10;

/// The value that a `%` letter in a file name pattern stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PatternPlaceholder {
    Rank,
    Subtask,
    Step,
    Job,
    /// `SLURM_JOB_ID`: each task of an array has its own.
    RunId,
    JobAndStep,
    Name,
    Node,
    Host,
    User,
}

/// The placeholder for each letter after `%`.
const PLACEHOLDER_LETTERS: [(u8, PatternPlaceholder); 12] = [
    (b't', PatternPlaceholder::Rank),
    (b'T', PatternPlaceholder::Subtask),
    (b'a', PatternPlaceholder::Subtask),
    (b'A', PatternPlaceholder::Job),
    (b's', PatternPlaceholder::Step),
    (b'j', PatternPlaceholder::Job),
    (b'i', PatternPlaceholder::RunId),
    (b'J', PatternPlaceholder::JobAndStep),
    (b'x', PatternPlaceholder::Name),
    (b'n', PatternPlaceholder::Node),
    (b'N', PatternPlaceholder::Host),
    (b'u', PatternPlaceholder::User),
];

/// Why a pattern is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FilePatternError {
    #[error(
        "%{} is not a known placeholder; use %t (rank), %T (subtask), %s (step), %j (job), %J (job.step), \
         %x (job's name), %n (node), %N (host), %u (user), %A (array), %a (its task), %i (its id) or %%", letter.escape_default()
    )]
    UnknownPlaceholder { letter: char },
    /// A percent sign at the end.
    #[error("it ends with %; write %% for a percent sign")]
    TrailingPercent,
    /// An empty name, or that of a directory.
    #[error("it names no file")]
    NotAFileName,
    /// A zero byte, which file names cannot have.
    #[error("it holds a zero byte")]
    NulByte,
}

/// A value that cannot be part of a file name.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum UnsafePatternValue {
    #[error("{placeholder} would put {} into a file's name", value.escape_debug())]
    Separator { placeholder: String, value: String },
    #[error("a file is named by {{{}}}, which is no column of the job's table", column.escape_debug())]
    NoColumn { column: String },
}

/// Appends a value to a file's name, unless it would lead into another directory.
fn append_value(name: &mut Vec<u8>, placeholder: String, value: &[u8]) -> Result<(), UnsafePatternValue> {
    if value.iter().any(|byte| matches!(byte, b'/' | 0)) {
        let value = String::from_utf8_lossy(value).into_owned();
        return Err(UnsafePatternValue::Separator { placeholder, value });
    }
    name.extend_from_slice(value);
    Ok(())
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum PatternSegment {
    Text(Vec<u8>),
    Column(String),
    Placeholder { placeholder: PatternPlaceholder, letter: u8, width: usize },
}

/// A file name with placeholders.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FilePattern {
    segments: Vec<PatternSegment>,
}

/// Placeholder values that are the same for all ranks of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PatternValues {
    pub job: u64,
    /// The job number of a task of an array.
    pub task_number: Option<u64>,
    /// The number of a step of a script; 0 for other jobs.
    pub step: u32,
    pub name: Vec<u8>,
    pub user: Vec<u8>,
    /// The host's name, without its domain.
    pub host: Vec<u8>,
    /// The node's index within the job.
    pub node: u32,
    /// The subtask's own arguments, if the pattern has a column.
    pub row: SubtaskArgs,
}

impl FilePattern {
    /// # Errors
    /// When a letter is unknown, or the pattern cannot name a file.
    pub fn parse(text: &[u8]) -> Result<Self, FilePatternError> {
        if text.is_empty() || text.ends_with(b"/") {
            return Err(FilePatternError::NotAFileName);
        }
        if text.contains(&0) {
            return Err(FilePatternError::NulByte);
        }
        let mut segments = Vec::new();
        let mut literal = Vec::new();
        let mut rest = text;
        while let Some((byte, after)) = rest.split_first() {
            rest = after;
            if *byte != b'%' {
                literal.push(*byte);
                continue;
            }
            if rest.starts_with(b"{")
                && let Some(end) = rest.iter().position(|byte| *byte == b'}')
            {
                segments.push(PatternSegment::Text(std::mem::take(&mut literal)));
                segments.push(PatternSegment::Column(String::from_utf8_lossy(&rest[1..end]).into_owned()));
                rest = &rest[end + 1..];
                continue;
            }
            let digits = rest.iter().take_while(|b| b.is_ascii_digit()).count();
            let (width, after) = rest.split_at(digits);
            let (letter, after) = after.split_first().ok_or(FilePatternError::TrailingPercent)?;
            rest = after;
            if *letter == b'%' && digits == 0 {
                literal.push(b'%');
                continue;
            }
            let known = PLACEHOLDER_LETTERS.iter().find(|(known, _)| known == letter);
            let (_, placeholder) =
                known.ok_or(FilePatternError::UnknownPlaceholder { letter: char::from(*letter) })?;
            // Only digits get here, so a parse error means that the number is too large.
            let width = std::str::from_utf8(width).ok().map_or(0, |digits| match digits {
                "" => 0,
                digits => digits.parse().unwrap_or(PAD_WIDTH_MAX).min(PAD_WIDTH_MAX),
            });
            if !literal.is_empty() {
                segments.push(PatternSegment::Text(std::mem::take(&mut literal)));
            }
            segments.push(PatternSegment::Placeholder { placeholder: *placeholder, letter: *letter, width });
        }
        if !literal.is_empty() {
            segments.push(PatternSegment::Text(literal));
        }
        Ok(Self { segments })
    }

    fn has_placeholder(&self, wanted: PatternPlaceholder) -> bool {
        self.segments.iter().any(
            |part| matches!(part, PatternSegment::Placeholder { placeholder, .. } if *placeholder == wanted),
        )
    }

    /// Whether each subtask has a file of its own.
    #[must_use]
    pub fn is_per_subtask(&self) -> bool {
        self.has_placeholder(PatternPlaceholder::Subtask)
    }

    /// Whether files are named by a column of the job's table. Rows with equal values share a file.
    #[must_use]
    pub fn has_column(&self) -> bool {
        self.columns().next().is_some()
    }

    pub fn columns(&self) -> impl Iterator<Item = &str> {
        self.segments.iter().filter_map(|part| match part {
            PatternSegment::Column(column) => Some(column.as_str()),
            _ => None,
        })
    }

    /// Whether each task of an array has a file of its own.
    #[must_use]
    pub fn is_per_array_task(&self) -> bool {
        self.is_per_subtask() || self.has_placeholder(PatternPlaceholder::RunId)
    }

    /// Whether each rank has a file of its own.
    #[must_use]
    pub fn is_per_rank(&self) -> bool {
        self.has_placeholder(PatternPlaceholder::Rank)
    }

    /// Whether each job has a file of its own.
    #[must_use]
    pub fn is_per_job(&self) -> bool {
        self.has_placeholder(PatternPlaceholder::Job)
            || self.has_placeholder(PatternPlaceholder::RunId)
            || self.has_placeholder(PatternPlaceholder::JobAndStep)
    }

    /// Whether each step of a script has a file of its own.
    #[must_use]
    pub fn is_per_step(&self) -> bool {
        self.has_placeholder(PatternPlaceholder::Step)
    }

    /// Whether each node has a file of its own.
    #[must_use]
    pub fn is_per_node(&self) -> bool {
        self.has_placeholder(PatternPlaceholder::Node) || self.has_placeholder(PatternPlaceholder::Host)
    }

    /// Whether several nodes may write a file of this name, and one of them has to truncate it. For a file with the job's
    /// number, the manual promises that dcrun keeps its content, and that a script empties it.
    #[must_use]
    pub fn is_shared_and_truncated(&self, ranks_are_subtasks: bool, is_script: bool) -> bool {
        if self.is_per_subtask() || self.is_per_node() || (self.is_per_rank() && ranks_are_subtasks) {
            return false;
        }
        if is_script { !self.is_per_array_task() } else { !self.is_per_job() }
    }

    /// Whether the pattern contains the user's name.
    #[must_use]
    pub fn has_user_placeholder(&self) -> bool {
        self.has_placeholder(PatternPlaceholder::User)
    }

    /// Formats the file name pattern for display before any rank runs: with the job's number filled in, and the other
    /// placeholders as typed.
    #[must_use]
    pub fn display_for_job(&self, job: u64) -> String {
        let mut out = String::new();
        for part in &self.segments {
            out += &match part {
                PatternSegment::Text(text) => String::from_utf8_lossy(text).into_owned(),
                PatternSegment::Column(column) => format!("{{{column}}}"),
                PatternSegment::Placeholder { placeholder: PatternPlaceholder::Job, width, .. } => {
                    format!("{job:0width$}")
                }
                PatternSegment::Placeholder { placeholder: PatternPlaceholder::JobAndStep, .. } => {
                    format!("{job}.0")
                }
                PatternSegment::Placeholder { letter, width: 0, .. } => format!("%{}", char::from(*letter)),
                PatternSegment::Placeholder { letter, width, .. } => {
                    format!("%{width}{}", char::from(*letter))
                }
            };
        }
        out
    }

    /// The pattern for a step of a script: the placeholders that name a job are replaced by the script's numbers and name.
    /// `id` is the script's `SLURM_JOB_ID`.
    #[must_use]
    pub fn for_script_step(&self, id: u64, script: crate::cluster::RunId, name: &str) -> Vec<u8> {
        let crate::cluster::RunId { job, task } = script;
        let text = |part: &PatternSegment| match *part {
            PatternSegment::Text(ref text) => {
                text.split(|byte| *byte == b'%').collect::<Vec<_>>().join(&b"%%"[..])
            }
            PatternSegment::Column(ref column) => format!("%{{{column}}}").into_bytes(),
            PatternSegment::Placeholder { letter, width, .. } => match letter {
                b'j' | b'i' => format!("{id:0width$}"),
                b'J' => format!("{id:0width$}.%s"),
                b'x' => name.replace('%', "%%"),
                b'A' => format!("{job:0width$}"),
                // Slurm's number for "no value".
                b'a' => format!("{:0width$}", task.unwrap_or(u32::MAX - 1)),
                _ => format!("%{width}{}", char::from(letter)),
            }
            .into_bytes(),
        };
        self.segments.iter().flat_map(text).collect()
    }

    /// Expands the placeholders into a file name.
    ///
    /// # Errors
    /// A value contains a slash or NUL byte, which would change the path.
    pub fn expand(
        &self,
        names: &PatternValues,
        rank: Rank,
        subtask: SubtaskId,
    ) -> Result<Vec<u8>, UnsafePatternValue> {
        let mut out = Vec::new();
        for part in &self.segments {
            let (placeholder, letter, width) = match part {
                PatternSegment::Text(text) => {
                    out.extend_from_slice(text);
                    continue;
                }
                PatternSegment::Column(column) => {
                    let Some(value) = names.row.column(column.as_bytes()) else {
                        return Err(UnsafePatternValue::NoColumn { column: column.clone() });
                    };
                    append_value(&mut out, format!("{{{column}}}"), value)?;
                    continue;
                }
                PatternSegment::Placeholder { placeholder, letter, width } => (*placeholder, *letter, *width),
            };
            let number = match placeholder {
                PatternPlaceholder::Rank => Some(u64::from(rank.0)),
                PatternPlaceholder::Subtask => Some(u64::from(subtask.0)),
                PatternPlaceholder::Step => Some(u64::from(names.step)),
                PatternPlaceholder::RunId => Some(names.task_number.unwrap_or(names.job)),
                PatternPlaceholder::Job => Some(names.job),
                PatternPlaceholder::Node => Some(u64::from(names.node)),
                PatternPlaceholder::JobAndStep
                | PatternPlaceholder::Name
                | PatternPlaceholder::Host
                | PatternPlaceholder::User => None,
            };
            if let Some(number) = number {
                out.extend_from_slice(format!("{number:0width$}").as_bytes());
                continue;
            }
            let both = format!("{}.{}", names.job, names.step);
            let value = match placeholder {
                PatternPlaceholder::Name => &names.name,
                PatternPlaceholder::Host => &names.host,
                PatternPlaceholder::User => &names.user,
                _ => both.as_bytes(),
            };
            append_value(&mut out, format!("%{}", char::from(letter)), value)?;
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> PatternValues {
        PatternValues {
            job: 42,
            name: b"ocean".to_vec(),
            user: b"ada".to_vec(),
            host: b"n1".to_vec(),
            ..PatternValues::default()
        }
    }

    fn expanded(text: &str) -> String {
        let pattern = FilePattern::parse(text.as_bytes()).unwrap();
        String::from_utf8(pattern.expand(&names(), Rank(3), SubtaskId(17)).unwrap()).unwrap()
    }

    #[test]
    fn each_placeholder_is_expanded() {
        assert_eq!(expanded("%t %T %s %j %J %x %n %N %u %%"), "3 17 0 42 42.0 ocean 0 n1 ada %");
        assert_eq!(expanded("plain"), "plain");
        assert_eq!(expanded("a/%x-%j/out.%t"), "a/ocean-42/out.3");
    }

    #[test]
    fn job_id_is_expanded_before_ranks_exist() {
        let display_for_job = |text: &str| FilePattern::parse(text.as_bytes()).unwrap().display_for_job(42);
        assert_eq!(display_for_job("dc-%j.out"), "dc-42.out");
        assert_eq!(display_for_job("%4j-%J/%3t.%N"), "0042-42.0/%3t.%N");
        assert!(
            FilePattern::parse(b"%J").unwrap().is_per_job()
                && !FilePattern::parse(b"%s").unwrap().is_per_job()
        );
    }

    #[test]
    fn numbers_are_padded_and_names_are_not() {
        assert_eq!(expanded("%4t"), "0003");
        assert_eq!(expanded("%2T %1T %04T"), "17 17 0017");
        assert_eq!(expanded("%99t"), "0000000003", "at most ten");
        assert_eq!(expanded("%99999999999999999999999t"), "0000000003");
        assert_eq!(expanded("%9x %9N %9u %9J"), "ocean n1 ada 42.0");
        assert_eq!(expanded("%4t%%%4T"), "0003%0017");
    }

    #[test]
    fn invalid_patterns_report_their_error() {
        let error = |text: &str| FilePattern::parse(text.as_bytes()).unwrap_err();
        assert_eq!(error("out.%q"), FilePatternError::UnknownPlaceholder { letter: 'q' });
        assert!(error("%B").to_string().contains("%T (subtask)"));
        assert!(error("%4%").to_string().starts_with("%% is not a known placeholder"));
        assert_eq!(error("out%"), FilePatternError::TrailingPercent);
        assert_eq!(error("out%4"), FilePatternError::TrailingPercent);
        assert_eq!(error(""), FilePatternError::NotAFileName);
        assert_eq!(error("dir/"), FilePatternError::NotAFileName);
        assert_eq!(error("a\0b"), FilePatternError::NulByte);
        assert_eq!(FilePattern::parse(b"%\xff").unwrap_err().to_string().split(' ').next(), Some("%\\u{ff}"));
    }

    #[test]
    fn values_with_slash_or_nul_are_rejected() {
        let pattern = FilePattern::parse(b"out.%u").unwrap();
        for user in ["a/b", "/", "a\0"] {
            let names = PatternValues { user: user.as_bytes().to_vec(), ..names() };
            let error = pattern.expand(&names, Rank(0), SubtaskId(0)).unwrap_err();
            assert!(error.to_string().starts_with("%u would put"));
        }
    }

    #[test]
    fn a_column_is_replaced_by_the_value_of_the_row() {
        let row = ["\0DC_PARAM_L_R=0.1", "\0DC_PARAM_DATA=a/b", "\0DC_ROW_NAME=first"].into_iter().collect();
        let names = PatternValues { row, ..names() };
        let expand = |text: &str| {
            let name = FilePattern::parse(text.as_bytes()).unwrap().expand(&names, Rank(0), SubtaskId(7));
            name.map(|name| String::from_utf8(name).unwrap()).unwrap_or_else(|error| error.to_string())
        };
        assert_eq!(expand("{x}%{name}/%{l r}.%T"), "{x}first/0.1.7");
        assert_eq!(expand("%{data}"), "{data} would put a/b into a file's name");
        assert!(expand("%{x}").contains("no column"));
    }

    #[test]
    fn pattern_reports_its_placeholders() {
        let of = |text: &str| FilePattern::parse(text.as_bytes()).unwrap();
        assert!(of("%T").is_per_subtask() && !of("%t").is_per_subtask() && of("%3t").is_per_rank());
        assert!(!of("%%T").is_per_subtask() && of("%u").has_user_placeholder());
        assert!(of("%n").is_per_node() && of("%N").is_per_node() && !of("%j-%t").is_per_node());
    }

    #[test]
    fn arbitrary_bytes_parse_or_fail_cleanly() {
        proptest::proptest!(|(text: Vec<u8>)| {
            if let Ok(pattern) = FilePattern::parse(&text) && !pattern.has_column() {
                let name = pattern.expand(&names(), Rank(1), SubtaskId(2)).unwrap();
                assert!(!name.contains(&0));
            }
        });
    }
}
