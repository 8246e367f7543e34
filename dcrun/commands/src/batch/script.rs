//! A batch script: its text, its interpreter, and the options on its `#DC` and `#SBATCH` lines.

use super::options;
use crate::CliError;
use dc_model::cluster::ANNOTATION_BYTES_MAX;
use dc_model::exit;
use dc_sys::files::escaped;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use thiserror::Error;

/// The maximum number of bytes read from a batch script. The size limit for the script in a submitted job is lower.
const SCRIPT_READ_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchScript {
    /// The script's file name, used in messages and as the default job name.
    pub name: String,
    /// The script's absolute path if it is a regular file; otherwise empty.
    pub path: String,
    pub text: Vec<u8>,
    /// The program of the `#!` line, and its argument if any.
    pub interpreter: (Vec<u8>, Option<Vec<u8>>),
    /// True for the command of `--wrap`, which needs no file.
    pub is_wrapped: bool,
}

/// The prefix of a directive line: `#DC` or `#SBATCH`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DirectivePrefix {
    Dc,
    Sbatch,
}

fn script_name(file: Option<&Path>) -> String {
    let Some(path) = file else { return "stdin".to_owned() };
    path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned()
}

/// Reads a script from a file, or from standard input if there is none.
pub fn read_script(file: Option<&Path>) -> Result<Vec<u8>, CliError> {
    let source: Box<dyn Read> = match file {
        Some(path) => Box::new(File::open(path).map_err(|error| {
            let status =
                if error.kind() == io::ErrorKind::NotFound { exit::NOT_FOUND } else { exit::DC_ERROR };
            let text = format!("cannot open the script {}: {error}; --wrap submits a command", escaped(path));
            CliError::WithStatus(status, text)
        })?),
        None if io::stdin().is_terminal() => {
            return Err(CliError::message("say which script, or --wrap COMMAND; --help lists the options"));
        }
        None => Box::new(io::stdin()),
    };
    let mut text = Vec::new();
    let read = source.take(SCRIPT_READ_BYTES_MAX).read_to_end(&mut text);
    read.map_err(|error| {
        CliError::message(format!(
            "cannot read the script {}: {error}",
            escaped(file.unwrap_or(Path::new("-")))
        ))
    })?;
    Ok(text)
}

/// A mistake on a script's `#DC` or `#SBATCH` line.
#[derive(Debug, Error)]
#[error("{}, line {line}: {why}", escaped(.script))]
pub struct DirectiveError {
    script: String,
    line: u32,
    why: String,
}

impl BatchScript {
    /// Parses the text of a batch script that was read from `file`, or from standard input if `file` is `None`.
    pub fn from_file(file: Option<&Path>, text: Vec<u8>) -> Result<Self, CliError> {
        let path = file.filter(|path| path.is_file()).and_then(|path| std::path::absolute(path).ok());
        let path =
            path.map(|path| path.display().to_string()).filter(|path| path.len() <= ANNOTATION_BYTES_MAX);
        Ok(Self { path: path.unwrap_or_default(), ..Self::parse(script_name(file), text)? })
    }

    /// Makes a script from the command of `--wrap`.
    pub fn from_wrap_command(command: &OsStr) -> Self {
        use std::os::unix::ffi::OsStrExt;
        Self {
            name: "wrap".to_owned(),
            path: String::new(),
            text: command.as_bytes().to_vec(),
            interpreter: (Vec::new(), None),
            is_wrapped: true,
        }
    }

    pub fn parse(name: String, text: Vec<u8>) -> Result<Self, CliError> {
        let wrong = |why: &str| CliError::message(format!("{}: {why}", escaped(&name)));
        let first = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let line = first.strip_prefix(b"#!").ok_or_else(|| {
            wrong(
                "not a batch script: its first line must name the interpreter, such as #!/bin/bash; \
                   --wrap runs a command",
            )
        })?;
        if first.ends_with(b"\r") {
            return Err(wrong(
                "its lines end with a carriage return, as on Windows: fix it with sed -i 's/\\r$//'",
            ));
        }
        if text.contains(&0) {
            return Err(wrong("it contains a zero byte, so it is not a script"));
        }
        let line = line.trim_ascii();
        let end = line.iter().position(u8::is_ascii_whitespace).unwrap_or(line.len());
        let (program, rest) = line.split_at(end);
        if !program.starts_with(b"/") {
            return Err(wrong(
                "its first line must name the interpreter by its whole path, such as #!/bin/bash",
            ));
        }
        let rest = rest.trim_ascii();
        let argument = if rest.is_empty() { None } else { Some(rest.to_vec()) };
        let interpreter = (program.to_vec(), argument);
        Ok(Self { name, path: String::new(), text, interpreter, is_wrapped: false })
    }

    /// Returns the script's lines above its first command, with their line numbers. With `is_slurm`, an indented
    /// comment does not end them.
    pub fn leading_comment_lines(&self, is_slurm: bool) -> impl Iterator<Item = (u32, &[u8])> {
        (1..).zip(self.text.split(|byte| *byte == b'\n')).take_while(move |(_, line)| {
            let text = if is_slurm { line.trim_ascii() } else { line };
            text.starts_with(b"#") || line.trim_ascii().is_empty()
        })
    }

    /// Returns the words of the script's `#DC` and `#SBATCH` lines, after passing each line through `check`.
    pub fn directive_words(
        &self,
        is_slurm: bool,
        mut check: impl FnMut(DirectivePrefix, Vec<String>) -> Result<Vec<String>, String>,
    ) -> Result<Vec<String>, DirectiveError> {
        let mut all = Vec::new();
        for (number, line) in self.leading_comment_lines(is_slurm) {
            let at =
                |why: &str| DirectiveError { script: self.name.clone(), line: number, why: why.to_owned() };
            if has_misspelt_mark(line) {
                return Err(at("it has options, but #SBATCH is misspelt: correct it, or begin it with ##"));
            }
            let of = |text: &[u8], mark| {
                let rest = line.strip_prefix(text)?;
                let ends = |next: &u8| {
                    next.is_ascii_whitespace() || is_slurm && mark == DirectivePrefix::Sbatch && *next == b'-'
                };
                match rest.first() {
                    Some(next) if !ends(next) => None,
                    _ => Some((mark, rest)),
                }
            };
            let Some((mark, rest)) =
                of(b"#DC", DirectivePrefix::Dc).or(of(b"#SBATCH", DirectivePrefix::Sbatch))
            else {
                continue;
            };
            let words = split_words(&String::from_utf8_lossy(rest), is_slurm)
                .ok_or_else(|| at("a quote is not closed"))?;
            if words.iter().any(|word| word.contains(char::REPLACEMENT_CHARACTER)) {
                return Err(at("it is not UTF-8"));
            }
            all.extend(check(mark, words).map_err(|why| at(&why))?);
        }
        Ok(all)
    }

    /// Returns the words of the options that dcbatch supports, and the ignored options of `#SBATCH` lines.
    pub(crate) fn supported_options(&self) -> Result<(Vec<String>, Vec<String>), CliError> {
        let mut ignored = Vec::new();
        let own = self.directive_words(false, |mark, words| {
            let words = if mark == DirectivePrefix::Sbatch {
                options::filter_sbatch_options(words, &mut ignored)?
            } else {
                words
            };
            options::parse(&words).map(|_| words)
        });
        Ok((own?, ignored))
    }
}

/// Splits a line into words with shell quoting, up to a comment. Returns `None` if a quote is not closed.
pub(crate) fn split_shell_words(line: &str) -> Option<Vec<String>> {
    split_words(line, false)
}

/// Whether a line has options behind `#SBATCH` in small letters, with its letters in another order, or with one missing.
fn has_misspelt_mark(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_whitespace();
    let Some(mark) = words.next().and_then(|word| word.strip_prefix('#')) else { return false };
    let letters = BTreeSet::from_iter(mark.trim_end_matches(':').to_ascii_uppercase().chars());
    let is_similar =
        letters.len() >= 5 && mark.len() <= 7 && letters.iter().all(|letter| "SBATCH".contains(*letter));
    is_similar && mark != "SBATCH" && words.next().is_some_and(|word| word.starts_with('-'))
}

/// Splits a line into words. With `is_slurm`, a comment may start within a word.
fn split_words(line: &str, is_slurm: bool) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            '#' if word.is_none() || is_slurm => break,
            '\'' | '"' => {
                let word = word.get_or_insert_default();
                loop {
                    match chars.next()? {
                        end if end == c => break,
                        '\\' if c == '"' => word.push(chars.next()?),
                        other => word.push(other),
                    }
                }
            }
            '\\' => word.get_or_insert_default().push(chars.next()?),
            c if c.is_whitespace() => words.extend(word.take()),
            c => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(text: &str) -> Result<BatchScript, String> {
        BatchScript::parse("job.sh".to_owned(), text.into()).map_err(|error| error.to_string())
    }

    #[test]
    fn only_directives_before_the_first_command_apply() {
        let text = "#!/bin/bash -l\n\n# A comment\n#SBATCH -J 'my run' -n4 # four\n#DC --mem=4G\n##SBATCH -n 9\n\
                    #SBATCH --power=x -B 2 --hold --ntasks 8\n#SBATCHX\nmodule load x\n#SBATCH -c 2\n";
        let script = script(text).unwrap();
        assert_eq!(script.interpreter, (b"/bin/bash".to_vec(), Some(b"-l".to_vec())));
        let (words, ignored) = script.supported_options().unwrap();
        let options = options::parse(&words).unwrap();
        let given = (options.job_name.as_deref(), options.ntasks.as_deref(), options.mem.as_deref());
        assert_eq!(given, (Some("my run"), Some("8"), Some("4G")), "the last one counts");
        assert_eq!((options.cpus_per_task, ignored), (None, vec!["--power=x".into(), "-B 2".into()]));
    }

    #[test]
    fn script_errors_name_the_line_and_cause() {
        let error_of = |text: &str| script(text).unwrap().supported_options().unwrap_err().to_string();
        assert!(error_of("#!/bin/sh\n#DC --nonsense\n").starts_with("job.sh, line 2: "));
        assert!(error_of("#!/bin/sh\n#SBATCH --dependancy=afterok:1\n").contains("no option --dependancy"));
        assert!(error_of("#!/bin/sh\n#DC -n\n").contains("line 2"));
        assert!(error_of("#!/bin/sh\n#DC other.sh\n").contains("line 2"));
        assert!(error_of("#!/bin/sh\n\n#SBATCH -J 'x\n").contains("line 3: a quote"));
        for (text, why) in [
            ("echo\n", "#!/bin/bash"),
            ("", "#!/bin/bash"),
            ("#!bash\n", "whole path"),
            ("#!/bin/sh\r\n", "carriage"),
            ("#!/bin/sh\n\0", "zero"),
        ] {
            assert!(script(text).unwrap_err().contains(why), "{text:?}");
        }
    }

    #[test]
    fn directive_words_follow_shell_quoting() {
        let read = |line: &str| split_shell_words(line).map(|words| words.join("|"));
        assert_eq!(read(" -o a\\ b  \"c 'd\\\"\" e#f #g ''"), Some("-o|a b|c 'd\"|e#f".to_owned()));
        assert_eq!(
            (read(""), read("''"), read("'"), read("\\")),
            (Some(String::new()), Some(String::new()), None, None)
        );
    }
}
