//! A batch script: its text, its interpreter, and the options on its `#DC` and `#SBATCH` lines.

use super::options::{self, Options};
use crate::tools::Failed;
use dc_model::exit;
use dc_spool::files::shown;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

/// The most that is read of a script, in bytes; what fits into a job is less.
const READ_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Script {
    /// The name of its file, for messages and as the job's name.
    pub name: String,
    pub text: Vec<u8>,
    /// The program of its first line, and the argument there, if any.
    pub interpreter: (Vec<u8>, Option<Vec<u8>>),
    /// It is the command of `--wrap`, and needs no file.
    pub is_wrapped: bool,
}

impl Script {
    /// Reads a file; without one, standard input.
    pub fn read(file: Option<&OsStr>) -> Result<Self, Failed> {
        let (name, source): (String, Box<dyn Read>) = match file {
            Some(path) => {
                let failed = |error: io::Error| {
                    let status = if error.kind() == io::ErrorKind::NotFound {
                        exit::NOT_FOUND
                    } else {
                        exit::DC_ERROR
                    };
                    Failed::Status(status, format!("{}: {error}", shown(path)))
                };
                let source = File::open(path).map_err(failed)?;
                let name = Path::new(path).file_name().unwrap_or(path).to_string_lossy().into_owned();
                (name, Box::new(source))
            }
            None if io::stdin().is_terminal() => {
                return Err(Failed::own(
                    "say which script, or --wrap COMMAND; dcbatch --help lists the options",
                ));
            }
            None => ("stdin".to_owned(), Box::new(io::stdin())),
        };
        let mut text = Vec::new();
        let read = source.take(READ_BYTES_MAX).read_to_end(&mut text);
        read.map_err(|error| Failed::own(format!("{}: {error}", shown(&name))))?;
        Self::of(name, text)
    }

    /// The script of `--wrap`.
    pub fn wrap(command: &OsStr) -> Self {
        use std::os::unix::ffi::OsStrExt;
        Self {
            name: "wrap".to_owned(),
            text: command.as_bytes().to_vec(),
            interpreter: (Vec::new(), None),
            is_wrapped: true,
        }
    }

    pub fn of(name: String, text: Vec<u8>) -> Result<Self, Failed> {
        let wrong = |why: &str| Failed::own(format!("{}: {why}", shown(&name)));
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
        let interpreter = (program.to_vec(), (!rest.is_empty()).then(|| rest.to_vec()));
        Ok(Self { name, text, interpreter, is_wrapped: false })
    }

    /// The options on its lines before the first command, and those of `#SBATCH` that dc does not have.
    pub fn options(&self) -> Result<(Options, Vec<String>), Failed> {
        let (mut own, mut ignored) = (Vec::new(), Vec::new());
        for (number, line) in (1..).zip(self.text.split(|byte| *byte == b'\n')) {
            if !line.starts_with(b"#") && !line.trim_ascii().is_empty() {
                break;
            }
            let of = |mark: &[u8]| {
                let rest = line.strip_prefix(mark)?;
                rest.first().is_none_or(u8::is_ascii_whitespace).then_some(rest)
            };
            let (is_slurms, rest) = match (of(b"#DC"), of(b"#SBATCH")) {
                (Some(rest), _) => (false, rest),
                (None, Some(rest)) => (true, rest),
                (None, None) => continue,
            };
            let at = |why: &str| Failed::own(format!("{}, line {number}: {why}", shown(&self.name)));
            let rest = std::str::from_utf8(rest).map_err(|_| at("it is not UTF-8"))?;
            let mut words = words(rest).ok_or_else(|| at("a quote is not closed"))?;
            if is_slurms {
                words = options::of_slurm(words, &mut ignored).map_err(|why| at(&why))?;
            }
            // Checked line by line, so that an error names the line.
            options::parse(&words).map_err(|why| at(&why))?;
            own.extend(words);
        }
        let options =
            options::parse(&own).map_err(|why| Failed::own(format!("{}: {why}", shown(&self.name))))?;
        Ok((options, ignored))
    }
}

/// The words of a line, with a shell's quotes, up to a comment; `None` if a quote is open at the end.
pub fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            '#' if word.is_none() => break,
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

    fn script(text: &str) -> Result<Script, String> {
        Script::of("job.sh".to_owned(), text.into()).map_err(|error| error.to_string())
    }

    #[test]
    fn lines_before_the_first_command_count() {
        let text = "#!/bin/bash -l\n\n# A comment\n#SBATCH -J 'my run' -n4 # four\n#DC --mem=4G\n##SBATCH -n 9\n\
                    #SBATCH --mail-type=END -q debug --ntasks 8\n#SBATCHX\nmodule load x\n#SBATCH -c 2\n";
        let script = script(text).unwrap();
        assert_eq!(script.interpreter, (b"/bin/bash".to_vec(), Some(b"-l".to_vec())));
        let (options, ignored) = script.options().unwrap();
        let given = (options.job_name.as_deref(), options.ntasks.as_deref(), options.mem.as_deref());
        assert_eq!(given, (Some("my run"), Some("8"), Some("4G")), "the last one counts");
        assert_eq!(
            (options.cpus_per_task, ignored),
            (None, vec!["--mail-type=END".into(), "-q debug".into()])
        );
    }

    #[test]
    fn what_is_wrong_is_said_with_its_line() {
        let said = |text: &str| script(text).unwrap().options().unwrap_err().to_string();
        assert!(said("#!/bin/sh\n#DC --nonsense\n").starts_with("job.sh, line 2: "));
        assert!(said("#!/bin/sh\n#DC -n\n").contains("line 2"));
        assert!(said("#!/bin/sh\n#DC other.sh\n").contains("line 2"));
        assert!(said("#!/bin/sh\n\n#SBATCH -J 'x\n").contains("line 3: a quote"));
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
    fn words_are_a_shells() {
        let read = |line: &str| words(line).map(|words| words.join("|"));
        assert_eq!(read(" -o a\\ b  \"c 'd\\\"\" e#f #g ''"), Some("-o|a b|c 'd\"|e#f".to_owned()));
        assert_eq!(
            (read(""), read("''"), read("'"), read("\\")),
            (Some(String::new()), Some(String::new()), None, None)
        );
    }
}
