//! File name patterns such as `out.%4T`: parsed once, filled in for each rank. The letters are Slurm's, and
//! `%T` is the subtask.

use crate::{Rank, SubtaskId};
use thiserror::Error;

/// The largest width to which numbers are padded; larger widths are reduced to it.
pub const WIDTH_MAX: usize = 10;

/// The value that a `%` letter in a file name pattern stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Hole {
    Rank,
    Subtask,
    Step,
    Job,
    /// `SLURM_JOB_ID`: each task of an array has its own.
    JobOrTask,
    JobAndStep,
    Name,
    Node,
    Host,
    User,
}

/// The placeholder for each letter after `%`.
const LETTERS: [(u8, Hole); 12] = [
    (b't', Hole::Rank),
    (b'T', Hole::Subtask),
    (b'a', Hole::Subtask),
    (b'A', Hole::Job),
    (b's', Hole::Step),
    (b'j', Hole::Job),
    (b'i', Hole::JobOrTask),
    (b'J', Hole::JobAndStep),
    (b'x', Hole::Name),
    (b'n', Hole::Node),
    (b'N', Hole::Host),
    (b'u', Hole::User),
];

/// Why a pattern is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum PatternError {
    #[error(
        "%{} is not a known placeholder; use %t (rank), %T (subtask), %s (step), %j (job), %J (job.step), \
         %x (job's name), %n (node), %N (host), %u (user), %A (array), %a (its task), %i (its id) or %%", letter.escape_default()
    )]
    Unknown { letter: char },
    /// A percent sign at the end.
    #[error("it ends with %; write %% for a percent sign")]
    Open,
    /// An empty name, or that of a directory.
    #[error("it names no file")]
    NoFile,
    /// A zero byte, which file names cannot have.
    #[error("it holds a zero byte")]
    Zero,
}

/// A value that cannot be part of a file name.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("%{letter} would put {} into a file's name", value.escape_debug())]
pub struct Unfit {
    /// The letter of the placeholder.
    pub letter: char,
    pub value: String,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Part {
    Text(Vec<u8>),
    Hole { hole: Hole, letter: u8, width: usize },
}

/// A file name with placeholders.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pattern {
    parts: Vec<Part>,
}

/// Placeholder values that are the same for all ranks of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Names {
    pub job: u64,
    /// The index of a task of an array.
    pub task: Option<u32>,
    /// The number of a step of a script; 0 for other jobs.
    pub step: u32,
    pub name: Vec<u8>,
    pub user: Vec<u8>,
    /// The host's name, without its domain.
    pub host: Vec<u8>,
    /// The node's index within the job.
    pub node: u32,
}

impl Pattern {
    /// # Errors
    /// When a letter is unknown, or the pattern cannot name a file.
    pub fn parse(text: &[u8]) -> Result<Self, PatternError> {
        if text.is_empty() || text.ends_with(b"/") {
            return Err(PatternError::NoFile);
        }
        if text.contains(&0) {
            return Err(PatternError::Zero);
        }
        let mut parts = Vec::new();
        let mut literal = Vec::new();
        let mut rest = text;
        while let Some((byte, after)) = rest.split_first() {
            rest = after;
            if *byte != b'%' {
                literal.push(*byte);
                continue;
            }
            let digits = rest.iter().take_while(|b| b.is_ascii_digit()).count();
            let (width, after) = rest.split_at(digits);
            let (letter, after) = after.split_first().ok_or(PatternError::Open)?;
            rest = after;
            if *letter == b'%' && digits == 0 {
                literal.push(b'%');
                continue;
            }
            let known = LETTERS.iter().find(|(known, _)| known == letter);
            let (_, hole) = known.ok_or(PatternError::Unknown { letter: char::from(*letter) })?;
            // Only digits get here, so a parse error means that the number is too large.
            let width = std::str::from_utf8(width).ok().map_or(0, |digits| match digits {
                "" => 0,
                digits => digits.parse().unwrap_or(WIDTH_MAX).min(WIDTH_MAX),
            });
            if !literal.is_empty() {
                parts.push(Part::Text(std::mem::take(&mut literal)));
            }
            parts.push(Part::Hole { hole: *hole, letter: *letter, width });
        }
        if !literal.is_empty() {
            parts.push(Part::Text(literal));
        }
        Ok(Self { parts })
    }

    fn has(&self, wanted: Hole) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Hole { hole, .. } if *hole == wanted))
    }

    /// Whether each subtask has a file of its own.
    #[must_use]
    pub fn has_subtask(&self) -> bool {
        self.has(Hole::Subtask)
    }

    /// Whether each task of an array has a file of its own.
    #[must_use]
    pub fn has_task(&self) -> bool {
        self.has_subtask() || self.has(Hole::JobOrTask)
    }

    /// Whether each rank has a file of its own.
    #[must_use]
    pub fn has_rank(&self) -> bool {
        self.has(Hole::Rank)
    }

    /// Whether each job has a file of its own.
    #[must_use]
    pub fn has_job(&self) -> bool {
        self.has(Hole::Job) || self.has(Hole::JobOrTask) || self.has(Hole::JobAndStep)
    }

    /// Whether each step of a script has a file of its own.
    #[must_use]
    pub fn has_step(&self) -> bool {
        self.has(Hole::Step)
    }

    /// Whether each node has a file of its own.
    #[must_use]
    pub fn has_node(&self) -> bool {
        self.has(Hole::Node) || self.has(Hole::Host)
    }

    /// Whether the pattern contains the user's name.
    #[must_use]
    pub fn has_user(&self) -> bool {
        self.has(Hole::User)
    }

    /// The pattern as shown before any rank runs: with the job's number filled in, and the other placeholders
    /// as typed.
    #[must_use]
    pub fn of_job(&self, job: u64) -> String {
        let mut out = String::new();
        for part in &self.parts {
            out += &match part {
                Part::Text(text) => String::from_utf8_lossy(text).into_owned(),
                Part::Hole { hole: Hole::Job, width, .. } => format!("{job:0width$}"),
                Part::Hole { hole: Hole::JobAndStep, .. } => format!("{job}.0"),
                Part::Hole { letter, width: 0, .. } => format!("%{}", char::from(*letter)),
                Part::Hole { letter, width, .. } => format!("%{width}{}", char::from(*letter)),
            };
        }
        out
    }

    /// The pattern for a step of a script: the placeholders that name a job are replaced by the script's numbers and name.
    #[must_use]
    pub fn in_script(&self, job: u64, task: Option<u32>, name: &str) -> Vec<u8> {
        let id = crate::slurm::job_id(job, task);
        let text = |part: &Part| match *part {
            Part::Text(ref text) => text.split(|byte| *byte == b'%').collect::<Vec<_>>().join(&b"%%"[..]),
            Part::Hole { letter, width, .. } => match letter {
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
        self.parts.iter().flat_map(text).collect()
    }

    /// Expands the placeholders into a file name.
    ///
    /// # Errors
    /// A value contains a slash or NUL byte, which would change the path.
    pub fn fill(&self, names: &Names, rank: Rank, subtask: SubtaskId) -> Result<Vec<u8>, Unfit> {
        let mut out = Vec::new();
        for part in &self.parts {
            let (hole, letter, width) = match part {
                Part::Text(text) => {
                    out.extend_from_slice(text);
                    continue;
                }
                Part::Hole { hole, letter, width } => (*hole, *letter, *width),
            };
            let number = match hole {
                Hole::Rank => Some(u64::from(rank.0)),
                Hole::Subtask => Some(u64::from(subtask.0)),
                Hole::Step => Some(u64::from(names.step)),
                Hole::JobOrTask => Some(crate::slurm::job_id(names.job, names.task)),
                Hole::Job => Some(names.job),
                Hole::Node => Some(u64::from(names.node)),
                Hole::JobAndStep | Hole::Name | Hole::Host | Hole::User => None,
            };
            if let Some(number) = number {
                out.extend_from_slice(format!("{number:0width$}").as_bytes());
                continue;
            }
            let both = format!("{}.{}", names.job, names.step);
            let value = match hole {
                Hole::Name => &names.name,
                Hole::Host => &names.host,
                Hole::User => &names.user,
                _ => both.as_bytes(),
            };
            if value.iter().any(|byte| matches!(byte, b'/' | 0)) {
                let value = String::from_utf8_lossy(value).into_owned();
                return Err(Unfit { letter: char::from(letter), value });
            }
            out.extend_from_slice(value);
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Names {
        Names {
            job: 42,
            name: b"ocean".to_vec(),
            user: b"ada".to_vec(),
            host: b"n1".to_vec(),
            ..Names::default()
        }
    }

    fn filled(text: &str) -> String {
        let pattern = Pattern::parse(text.as_bytes()).unwrap();
        String::from_utf8(pattern.fill(&names(), Rank(3), SubtaskId(17)).unwrap()).unwrap()
    }

    #[test]
    fn each_letter_has_its_value() {
        assert_eq!(filled("%t %T %s %j %J %x %n %N %u %%"), "3 17 0 42 42.0 ocean 0 n1 ada %");
        assert_eq!(filled("plain"), "plain");
        assert_eq!(filled("a/%x-%j/out.%t"), "a/ocean-42/out.3");
    }

    #[test]
    fn the_job_is_known_before_its_ranks() {
        let of_job = |text: &str| Pattern::parse(text.as_bytes()).unwrap().of_job(42);
        assert_eq!(of_job("dc-%j.out"), "dc-42.out");
        assert_eq!(of_job("%4j-%J/%3t.%N"), "0042-42.0/%3t.%N");
        assert!(Pattern::parse(b"%J").unwrap().has_job() && !Pattern::parse(b"%s").unwrap().has_job());
    }

    #[test]
    fn numbers_are_padded_and_names_are_not() {
        assert_eq!(filled("%4t"), "0003");
        assert_eq!(filled("%2T %1T %04T"), "17 17 0017");
        assert_eq!(filled("%99t"), "0000000003", "at most ten");
        assert_eq!(filled("%99999999999999999999999t"), "0000000003");
        assert_eq!(filled("%9x %9N %9u %9J"), "ocean n1 ada 42.0");
        assert_eq!(filled("%4t%%%4T"), "0003%0017");
    }

    #[test]
    fn what_is_wrong_is_told() {
        let error = |text: &str| Pattern::parse(text.as_bytes()).unwrap_err();
        assert_eq!(error("out.%q"), PatternError::Unknown { letter: 'q' });
        assert!(error("%B").to_string().contains("%T (subtask)"));
        assert!(error("%4%").to_string().starts_with("%% is not a known placeholder"));
        assert_eq!(error("out%"), PatternError::Open);
        assert_eq!(error("out%4"), PatternError::Open);
        assert_eq!(error(""), PatternError::NoFile);
        assert_eq!(error("dir/"), PatternError::NoFile);
        assert_eq!(error("a\0b"), PatternError::Zero);
        assert_eq!(Pattern::parse(b"%\xff").unwrap_err().to_string().split(' ').next(), Some("%\\u{ff}"));
    }

    #[test]
    fn a_value_makes_no_path() {
        let pattern = Pattern::parse(b"out.%u").unwrap();
        for user in ["a/b", "/", "a\0"] {
            let names = Names { user: user.as_bytes().to_vec(), ..names() };
            let error = pattern.fill(&names, Rank(0), SubtaskId(0)).unwrap_err();
            assert_eq!(error.letter, 'u');
        }
    }

    #[test]
    fn whose_file_it_is() {
        let of = |text: &str| Pattern::parse(text.as_bytes()).unwrap();
        assert!(of("%T").has_subtask() && !of("%t").has_subtask() && of("%3t").has_rank());
        assert!(!of("%%T").has_subtask() && of("%u").has_user());
        assert!(of("%n").has_node() && of("%N").has_node() && !of("%j-%t").has_node());
    }

    #[test]
    fn any_bytes_are_read_or_refused() {
        proptest::proptest!(|(text: Vec<u8>)| {
            if let Ok(pattern) = Pattern::parse(&text) {
                let name = pattern.fill(&names(), Rank(1), SubtaskId(2)).unwrap();
                assert!(!name.contains(&0));
            }
        });
    }
}
