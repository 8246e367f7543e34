//! Finds the words of a job that may name files. There is no I/O here: a word that names no file costs only a look.

use dc_model::args::SubtaskArgEntry;
use dc_model::job::{JobRecord, OriginalStdin, StdinOption};
use dc_model::node::tmpdir::env_value;
use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::{Rank, Subtask, SubtaskId};
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

const NAME_BYTES_MAX: usize = 1024;
/// These directories have no files with a content of their own.
const KERNEL_DIRECTORIES: [&[u8]; 3] = [b"/dev/", b"/proc/", b"/sys/"];
/// These variables have the number of a subtask, or the index of an array's task.
const NUMBER_VARIABLES: [&str; 3] = ["DC_SUBTASK", "DC_ARRAY_TASK_ID", "SLURM_ARRAY_TASK_ID"];

/// The names in one argument, with the variables of `env` replaced. One that begins with another variable is left out.
pub(crate) fn names_in_word(word: &[u8], env: &[Vec<u8>]) -> Vec<PathBuf> {
    let mut names = Vec::new();
    for name in written_names(word) {
        match expand(name, |variable| shared_value(env, variable)) {
            Some(expanded) => names.push(expanded),
            None if name.starts_with(b"$") => {}
            None => names.push(PathBuf::from(OsStr::from_bytes(name))),
        }
    }
    names
}

/// The names that follow a `>` in an argument.
pub(crate) fn redirected_names(word: &[u8], env: &[Vec<u8>]) -> Vec<PathBuf> {
    word.split(|byte| *byte == b'>').skip(1).flat_map(|text| names_in_word(text, env)).collect()
}

/// Like [`names_in_word`], with a pattern for each name that has a variable of a single subtask.
pub(crate) fn names_of_any_subtask(word: &[u8], env: &[Vec<u8>]) -> Vec<PathBuf> {
    let value_of = |variable: &str| shared_value(env, variable);
    let of_any = |variable: &str| value_of(variable).or(is_of_subtask(variable).then_some(b"*"));
    let own = written_names(word).into_iter().filter(|name| expand(name, value_of).is_none());
    names_in_word(word, env).into_iter().chain(own.filter_map(|name| expand(name, of_any))).collect()
}

fn is_of_subtask(variable: &str) -> bool {
    NUMBER_VARIABLES.contains(&variable) || variable.starts_with("DC_PARAM_")
}

/// The value of a variable that all ranks and runs of a job share.
fn shared_value<'a>(env: &'a [Vec<u8>], variable: &str) -> Option<&'a [u8]> {
    let is_set_anew = variable.starts_with("DC_") || variable.starts_with("SLURM_") || variable == "TMPDIR";
    env_value(env, variable).filter(|_| !is_set_anew)
}

/// Replaces the variables in a name. `None` if it has none, or one that is not known.
fn expand<'a>(name: &[u8], value_of: impl Fn(&str) -> Option<&'a [u8]>) -> Option<PathBuf> {
    let name = str::from_utf8(name).ok().filter(|name| name.contains('$'))?;
    let text_of = |variable: &str| value_of(variable).map(|value| str::from_utf8(value).ok()).ok_or(());
    let expanded = shellexpand::env_with_context(name, text_of).ok()?;
    (may_be_name(expanded.as_bytes()) && !expanded.contains('$')).then(|| PathBuf::from(&*expanded))
}

/// The whole of an argument, the value of an option, and the words of shell code. The target of `>` is known to be no
/// input.
fn written_names(word: &[u8]) -> Vec<&[u8]> {
    let mut parts = vec![word];
    if let Some(equals) = memchr::memchr(b'=', word).filter(|_| !is_search_path(word)) {
        parts.push(&word[equals + 1..]);
    }
    if let [b'-', letter, value @ ..] = word
        && *letter != b'-'
    {
        parts.push(value);
    }
    let mut is_written = false;
    for quoted in word.split(|byte| b"'\"".contains(byte)) {
        if !is_written {
            parts.push(quoted);
        }
        for piece in quoted.split_inclusive(is_shell_separator) {
            let name = piece.strip_suffix(b">").unwrap_or(piece);
            let name = name.split(is_shell_separator).next().unwrap_or_default();
            if !name.is_empty() && !std::mem::take(&mut is_written) && !is_search_path(name) {
                parts.push(name);
                parts.extend(name.split(|byte| b"=,:@{}".contains(byte)));
            }
            is_written |= piece.ends_with(b">");
        }
    }
    parts.retain(|part| may_be_name(part));
    parts.dedup();
    parts
}

/// The directories of programs and libraries hold much that a job does not use.
fn is_search_path(word: &[u8]) -> bool {
    word.starts_with(b"PATH=") || word.starts_with(b"LD_LIBRARY_PATH=")
}

fn is_shell_separator(byte: &u8) -> bool {
    byte.is_ascii_whitespace() || b";|&<>()`".contains(byte)
}

fn may_be_name(part: &[u8]) -> bool {
    (1..=NAME_BYTES_MAX).contains(&part.len())
        && part[0] != b'-'
        && !part.iter().any(|byte| b"\n;|<>".contains(byte))
        && !KERNEL_DIRECTORIES.iter().any(|directory| part.starts_with(directory))
}

/// The arguments that all subtasks have. The text of a batch script is a program, and not an argument.
fn shared_words(record: &JobRecord) -> Vec<Vec<u8>> {
    match record.submitted_script() {
        Some(script) if script.is_wrapped => vec![script.text],
        Some(script) => script.args,
        None => record.argv.iter().skip(1).cloned().collect(),
    }
}

pub(super) fn shared_names(record: &JobRecord) -> Vec<PathBuf> {
    let words = shared_words(record);
    let mut names = Vec::from_iter(words.iter().flat_map(|word| names_in_word(word, &record.env)));
    let start_from = crate::arrays::ChainOptions::of_job(record).start_from;
    names.extend(start_from.map(|directory| directory.join(dc_spool::layout::STATE_FILE)));
    names
}

/// The names in the arguments of all subtasks.
pub(crate) fn names_in_arguments(record: &JobRecord) -> BTreeSet<PathBuf> {
    let own = OwnNames::of_job(record);
    let mut names = BTreeSet::from_iter(shared_names(record));
    for (number, subtask) in numbered_subtasks(record) {
        names.extend(own.in_arguments(number, subtask));
    }
    names
}

/// Each subtask with its number or, in an array, its index.
pub(super) fn numbered_subtasks(record: &JobRecord) -> impl Iterator<Item = (u32, &Subtask)> {
    let indices = record.options.array.iter().flat_map(|array| array.indices());
    indices.chain(0..).zip(record.subtasks.iter())
}

/// The file on a subtask's standard input.
pub(super) fn stdin_name(record: &JobRecord, number: u32, subtask: &Subtask) -> Option<PathBuf> {
    let streams = &record.options.streams;
    match (&streams.stdin, &streams.original_stdin) {
        (StdinOption::File(pattern), _) => file_of_subtask(record, pattern, number, subtask),
        (_, OriginalStdin::File { path, .. }) if reads_own_stdin(record, number) => Some(path.clone()),
        _ => None,
    }
}

/// Finds the names that differ between the subtasks of a job.
pub(super) struct OwnNames<'a> {
    record: &'a JobRecord,
    /// The names in the shared arguments that have a variable without a shared value.
    unexpanded: Vec<Vec<u8>>,
    /// The same for the names that follow a `>`.
    unexpanded_targets: Vec<Vec<u8>>,
}

impl<'a> OwnNames<'a> {
    pub fn of_job(record: &'a JobRecord) -> Self {
        let words = shared_words(record);
        let unexpanded = words.iter().flat_map(|word| unexpanded_names(word, &record.env)).collect();
        let targets = words.iter().flat_map(|word| word.split(|byte| *byte == b'>').skip(1));
        let unexpanded_targets = targets.flat_map(|text| unexpanded_names(text, &record.env)).collect();
        Self { record, unexpanded, unexpanded_targets }
    }

    /// The names of a subtask's standard input, and those in its arguments and columns.
    pub fn of(&self, number: u32, subtask: &Subtask) -> Vec<PathBuf> {
        let mut names = Vec::from_iter(stdin_name(self.record, number, subtask));
        names.extend(self.in_arguments(number, subtask));
        for entry in subtask.args.iter() {
            if let SubtaskArgEntry::Variable(variable) = entry.into() {
                let value = variable.splitn(2, |byte| *byte == b'=').nth(1);
                names.extend(names_in_word(value.unwrap_or_default(), &self.record.env));
            }
        }
        names
    }

    /// The names that a subtask may write to, which include the targets of `>`.
    pub fn maybe_written(&self, number: u32, subtask: &Subtask) -> Vec<PathBuf> {
        let mut names = self.of(number, subtask);
        for entry in subtask.args.iter() {
            if let SubtaskArgEntry::Argument(word) = entry.into() {
                names.extend(redirected_names(word, &self.record.env));
            }
        }
        names.extend(self.expand_own(&self.unexpanded_targets, number, subtask));
        names
    }

    /// The shared names, and those that the first and the last subtask both have, such as words after a placeholder.
    pub fn of_all(&self) -> Vec<PathBuf> {
        let of_subtask = |number: u32| match self.record.subtasks.get(SubtaskId(number)) {
            Some(subtask) => self.of(number, subtask),
            None => Vec::new(),
        };
        let of_last = of_subtask(self.record.subtasks.len().saturating_sub(1));
        let mut names = shared_names(self.record);
        names.extend(of_subtask(0).into_iter().filter(|name| of_last.contains(name)));
        names
    }

    /// The names in a subtask's own arguments, and those with its own variables.
    fn in_arguments(&self, number: u32, subtask: &Subtask) -> Vec<PathBuf> {
        let env = &self.record.env;
        let mut names = Vec::new();
        let mut unexpanded = self.unexpanded.clone();
        for entry in subtask.args.iter() {
            if let SubtaskArgEntry::Argument(word) = entry.into() {
                names.extend(names_in_word(word, env));
                unexpanded.extend(unexpanded_names(word, env));
            }
        }
        names.extend(self.expand_own(&unexpanded, number, subtask));
        names
    }

    /// Replaces the variables of one subtask in these names.
    fn expand_own(&self, names: &[Vec<u8>], number: u32, subtask: &Subtask) -> Vec<PathBuf> {
        if names.is_empty() {
            return Vec::new();
        }
        let mut own_env = Vec::from(NUMBER_VARIABLES.map(|name| format!("{name}={number}").into_bytes()));
        for entry in subtask.args.iter() {
            if let SubtaskArgEntry::Variable(variable) = entry.into() {
                own_env.push(variable.to_vec());
            }
        }
        let value_of = |variable: &str| {
            env_value(&own_env, variable).or_else(|| shared_value(&self.record.env, variable))
        };
        names.iter().filter_map(|name| expand(name, value_of)).collect()
    }
}

fn unexpanded_names(word: &[u8], env: &[Vec<u8>]) -> Vec<Vec<u8>> {
    if !word.contains(&b'$') {
        return Vec::new();
    }
    let mut names = written_names(word);
    names.retain(|name| {
        name.contains(&b'$') && expand(name, |variable| shared_value(env, variable)).is_none()
    });
    names.into_iter().map(<[u8]>::to_vec).collect()
}

/// Whether a subtask gets dcrun's standard input. Items are compared with their log instead.
pub(super) fn reads_own_stdin(record: &JobRecord, number: u32) -> bool {
    match record.options.streams.stdin {
        _ if record.options.items.is_some() => false,
        StdinOption::Default => number == 0,
        StdinOption::Own(reader) => number == reader,
        StdinOption::OwnForAll => true,
        StdinOption::Nowhere | StdinOption::File(_) => false,
    }
}

/// The file that a pattern of `-i` or `-o` names for a subtask, unless that depends on where and when it has run.
pub(super) fn file_of_subtask(
    record: &JobRecord,
    text: &[u8],
    number: u32,
    subtask: &Subtask,
) -> Option<PathBuf> {
    let pattern = FilePattern::parse(text).ok()?;
    let depends_on_run = pattern.is_per_rank() || pattern.is_per_node();
    let depends_on_job = pattern.is_per_job() || pattern.is_per_step();
    // A rank of an MPI job has one file for all its subtasks.
    let is_of_rank = pattern.is_per_subtask() && record.options.mpi.is_some();
    if depends_on_run || depends_on_job || is_of_rank || memchr::memmem::find(text, b"%u").is_some() {
        return None;
    }
    let name = record.name.clone().into_bytes();
    let values = PatternValues { name, row: subtask.args.clone(), ..PatternValues::default() };
    let file = pattern.expand(&values, Rank(0), SubtaskId(number)).ok()?;
    may_be_name(&file).then(|| OsString::from_vec(file).into())
}

/// Whether a name has the text that a pattern of `-o` has before and after its placeholders.
pub(crate) fn output_name_matches(pattern: &[u8], name: &Path) -> bool {
    let name = name.as_os_str().as_bytes();
    let Some(first) = pattern.iter().position(|byte| b"%*?[{".contains(byte)) else { return name == pattern };
    let mut ending = &pattern[pattern.iter().rposition(|byte| b"%*?[]{}".contains(byte)).unwrap_or(first)..];
    if ending.starts_with(b"%") {
        let digits = ending[1..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        ending = &ending[1 + digits..];
    }
    name.starts_with(&pattern[..first]) && name.ends_with(ending.get(1..).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_found_in_options_lists_and_shell_code() {
        for (word, name) in [
            ("a b.dat", "a b.dat"),
            ("--in=a b.dat", "a b.dat"),
            ("-ia.dat", "a.dat"),
            ("--in=a.dat,b.dat", "b.dat"),
            ("@list", "list"),
            ("cat \"$DATA/a.dat\"", "/data/a.dat"),
            ("cat ${DATA}.$DATA", "/data./data"),
            ("cat \"$DATA/a b.dat\"", "/data/a b.dat"),
            ("cat {a,b}", "b"),
            ("./fit <a.dat|sort", "a.dat"),
            ("cat 'a b.dat' >out", "a b.dat"),
            ("echo >log; cat a.dat", "a.dat"),
        ] {
            assert!(
                names_in_word(word.as_bytes(), &[b"DATA=/data".to_vec()]).contains(&name.into()),
                "{word}"
            );
        }
    }

    #[test]
    fn the_target_of_a_redirection_is_no_input() {
        for word in ["echo >out", "echo >> out", "echo 2>'out'"] {
            assert!(!names_in_word(word.as_bytes(), &[]).contains(&"out".into()), "{word}");
        }
    }

    #[test]
    fn names_are_matched_around_placeholders() {
        for pattern in ["out.7.txt", "out.%4T.txt", "out.*", "{x}.txt"] {
            assert!(output_name_matches(pattern.as_bytes(), Path::new("out.7.txt")), "{pattern}");
            assert!(!output_name_matches(pattern.as_bytes(), Path::new("in.7.dat")), "{pattern}");
        }
    }
}
