//! The program that the kernel is given to run, where the kernel is an interpreter or a wrapper: m.py in `python3 m.py`,
//! ./ocean in `nice ./ocean`. What a job computes depends on it as much as on the kernel's own file.

use crate::request::{MpmdProgram, NewJobRequest, SubtaskSource};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Known interpreters, named without a version, each with the letter of its option that takes code instead of a file.
const INTERPRETERS: &[(&str, u8)] = &[
    ("python", b'c'),
    ("pypy", b'c'),
    ("sh", b'c'),
    ("bash", b'c'),
    ("dash", b'c'),
    ("ksh", b'c'),
    ("zsh", b'c'),
    ("fish", b'c'),
    ("perl", b'e'),
    ("ruby", b'e'),
    ("Rscript", b'e'),
    ("julia", b'e'),
    ("node", b'e'),
    ("lua", b'e'),
    ("octave", 0),
    ("tclsh", 0),
    ("php", b'r'),
    ("java", 0),
    ("gnuplot", b'e'),
    ("awk", 0),
    ("gawk", 0),
    ("mawk", 0),
];

/// Shell code is searched for programs in this many commands.
const SEARCHED_COMMANDS_MAX: usize = 200;

/// The first bytes of an executable file: of a script, and of an ELF file.
const EXECUTABLE_MAGICS: [&[u8]; 2] = [b"#!", b"\x7fELF"];

/// The files that ranks run besides the kernel: its script or wrapped program, and the other programs of an MPI job
/// with their domains.
pub(crate) fn other_programs(job: &NewJobRequest, cwd: &Path) -> impl Iterator<Item = PathBuf> {
    let of_part = |part: &MpmdProgram| {
        let domain =
            if let SubtaskSource::Domain { file, .. } = &part.work { Some(file.clone()) } else { None };
        [Some(part.file.clone()), find_wrapped_program(&part.kernel, cwd), domain]
    };
    find_wrapped_program(&job.kernel, cwd)
        .into_iter()
        .chain(job.other_programs.iter().flat_map(of_part).flatten())
}

/// The commands of shell code, as [`find_wrapped_program`] takes them.
pub(crate) fn commands_in(code: &[u8]) -> impl Iterator<Item = Vec<OsString>> {
    let lines = code.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().starts_with(b"#"));
    let commands = lines.flat_map(|line| line.split(|byte| b";|&(".contains(byte)));
    commands.take(SEARCHED_COMMANDS_MAX).map(|command| {
        let mut argv = vec![OsString::from("env")];
        let words = command.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let words = words.take_while(|word| !word.contains(&b'>'));
        argv.extend(words.map(|word| OsStr::from_bytes(word).to_owned()));
        // A file that the shell reads itself need not be executable.
        if matches!(argv.get(1), Some(word) if word == "." || word == "source") {
            argv[1] = "sh".into();
        }
        argv
    })
}

/// Finds the script or program that the kernel runs: its first argument that names a file. Any file counts for an
/// interpreter; for other programs it must be a script or an executable. Relative names are resolved from `cwd`.
pub(crate) fn find_wrapped_program(argv: &[OsString], cwd: &Path) -> Option<PathBuf> {
    let mut code_letter = interpreter_code_option(argv.first()?);
    for arg in argv.get(1..).unwrap_or_default() {
        if let Some(letter) = code_letter
            && is_code_option(arg, letter)
        {
            return None;
        }
        let path = cwd.join(arg);
        let is_interpreter = code_letter.is_none() && interpreter_code_option(arg).is_some();
        if path.is_file() && !is_interpreter {
            let is_program = code_letter.is_some() || is_executable(&path);
            return if is_program { Some(path) } else { None };
        }
        code_letter = code_letter.or_else(|| interpreter_code_option(arg));
    }
    None
}

/// Returns the letter of the option with which a known interpreter takes inline code; `None` for any other program.
fn interpreter_code_option(name: &OsStr) -> Option<u8> {
    let name = Path::new(name).file_name()?.to_str()?;
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.' || c == '-');
    INTERPRETERS.iter().find(|(known, _)| *known == stem).map(|(_, letter)| *letter)
}

/// Whether an interpreter's argument means that no script file follows: `-c` for inline code, also as the last of
/// several letters such as `-lc`, or Python's `-m`.
fn is_code_option(arg: &OsStr, letter: u8) -> bool {
    let bytes = arg.as_bytes();
    bytes.len() > 1
        && bytes[0] == b'-'
        && bytes[1] != b'-'
        && (bytes.last() == Some(&letter) || bytes == b"-m")
}

fn is_executable(path: &Path) -> bool {
    let mut start = [0; 4];
    let read = File::open(path).and_then(|mut file| file.read(&mut start)).unwrap_or(0);
    EXECUTABLE_MAGICS.iter().any(|magic| start[..read].starts_with(magic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_behind_interpreter_or_wrapper_is_found() {
        let dir = tempfile::tempdir().unwrap();
        for (name, content) in [("m.py", "print()"), ("k", "#!/bin/sh\n"), ("data", "1 2 3")] {
            std::fs::write(dir.path().join(name), content).unwrap();
        }
        let found = |line: &str| {
            let argv: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            find_wrapped_program(&argv, dir.path())
                .map(|path| path.strip_prefix(dir.path()).unwrap().display().to_string())
        };
        for (line, wanted) in [
            ("python3 m.py data", Some("m.py")),
            ("/opt/venv/bin/python3.11 -u -W ignore ./m.py", Some("m.py")),
            ("env A=1 python3 m.py", Some("m.py")),
            ("nice /bin/sh m.py", Some("m.py")),
            ("nice -n 5 ./k data", Some("k")),
            ("bash -e data", Some("data")),
            ("bash -lc ./k data", None),
            ("python3 -m data m.py", None),
            ("perl -ne 1 data", None),
            ("cat data k", None),
            ("./k", None),
            ("python3", None),
            ("python3 none.py", None),
        ] {
            assert_eq!(found(line).as_deref(), wanted, "{line}");
        }
        assert_eq!(find_wrapped_program(&[], dir.path()), None);
    }
}
