//! Detects MPI programs that the kernel starts: behind a wrapper such as `nice`, in a script or in a shell command.

use super::recognise::{DetectedMpi, links_mpi, recognise};
use super::shell_variables::ShellVariableExpander;
use crate::kernel;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// How much of a script is read, in bytes.
const SCRIPT_BYTES_MAX: u64 = 64 << 10;
/// Limit on the distinct words that are looked up as programs.
const PROGRAM_LOOKUPS_MAX: usize = 64;
/// How many words at the start of a script's command may name a program, not counting options and numbers, as in `exec
/// nice ./ocean`.
const COMMAND_WORDS_MAX: usize = 4;
/// Names of MPI launchers. A kernel that calls one of these starts an MPI job of its own.
const MPI_LAUNCHER_NAMES: [&str; 9] =
    ["mpirun", "mpiexec", "orterun", "prterun", "srun", "aprun", "jsrun", "dcrun", "dcmpiexec"];
/// Wrapper programs, which run the first program among their arguments once.
const WRAPPER_PROGRAM_NAMES: [&str; 7] = ["env", "nice", "time", "numactl", "valgrind", "taskset", "stdbuf"];
/// Common shell commands that start no other program. They are skipped, because looking up their arguments would slow
/// every start of a script.
const SHELL_UTILITY_NAMES: [&str; 30] = [
    "[", "[[", "basename", "cat", "cd", "chmod", "cp", "cut", "date", "dirname", "echo", "exit", "grep",
    "head", "hostname", "ln", "ls", "mkdir", "mv", "printf", "pwd", "rm", "sed", "set", "sleep", "tail",
    "tee", "test", "touch", "true",
];
/// Limit on the Python modules searched for an import of mpi4py.
const PYTHON_MODULES_MAX: usize = 32;

/// An MPI program that the kernel starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct WrappedMpiProgram {
    pub file: PathBuf,
    /// Whether the file is a script that imports mpi4py.
    pub is_python: bool,
}

/// Where programs are looked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProgramSearchPaths<'a> {
    pub path: Option<&'a OsStr>,
    pub library_path: &'a str,
    pub cwd: &'a Path,
    /// The environment, whose variables may name programs.
    pub vars: &'a [(OsString, OsString)],
}

fn file_name(word: &OsStr) -> &str {
    Path::new(word).file_name().and_then(OsStr::to_str).unwrap_or_default()
}

pub(crate) fn is_wrapper(name: &OsStr) -> bool {
    WRAPPER_PROGRAM_NAMES.contains(&file_name(name))
}

/// Skips wrappers such as `nice` at the start of `argv`, and returns the wrapped command line and its executable.
/// `file` is the executable of `argv` itself.
pub(crate) fn strip_wrappers<'a>(
    argv: &'a [OsString],
    file: &Path,
    path: Option<&OsStr>,
    cwd: &Path,
) -> (&'a [OsString], PathBuf) {
    let mut found = (argv, file.to_owned());
    while found.0.first().is_some_and(|name| is_wrapper(name)) {
        let argv = found.0;
        let Some(next) = (1..argv.len())
            .find_map(|at| Some((&argv[at..], kernel::find_executable(&argv[at], path, cwd).ok()?)))
        else {
            break;
        };
        found = next;
    }
    found
}

/// Whether the command is `python -m mpi4py`, or one of its modules.
pub(crate) fn runs_mpi4py(argv: &[OsString]) -> bool {
    let mut words = argv.iter().skip(1).map(|word| word.to_str().unwrap_or_default());
    argv.first().is_some_and(|name| file_name(name).starts_with("python"))
        && words.find(|word| *word == "-m" || !word.starts_with('-')) == Some("-m")
        && words.next().is_some_and(|module| module.split('.').next() == Some("mpi4py"))
}

/// Whether a command or one of its scripts has this text.
pub(crate) fn mentions(argv: &[OsString], scripts: &[&Path], text: &str) -> bool {
    argv.iter().any(|word| word.to_string_lossy().contains(text))
        || scripts.iter().any(|script| read_script_text(script).is_some_and(|script| script.contains(text)))
}

/// Whether a Python script imports this module, itself or by the modules beside it.
pub(crate) fn imports_module(script: &Path, wanted: &str) -> bool {
    let directory = script.parent().unwrap_or(script);
    let (mut open, mut seen) = (vec![script.to_owned()], BTreeSet::new());
    while let Some(file) = open.pop() {
        for line in read_script_text(&file).unwrap_or_default().lines() {
            let mut words = line.split([' ', '\t', ',']).filter(|word| !word.is_empty());
            if !matches!(words.next(), Some("import" | "from")) {
                continue;
            }
            for module in words.take_while(|word| !matches!(*word, "import" | "#")) {
                if module.split('.').next() == Some(wanted) {
                    return true;
                }
                let path = directory.join(module.trim_start_matches('.').replace('.', "/"));
                let files = [path.with_extension("py"), path.join("__init__.py")].into_iter();
                open.extend(files.filter(|file| {
                    seen.len() < PYTHON_MODULES_MAX && file.is_file() && seen.insert(file.clone())
                }));
            }
        }
    }
    false
}

/// Looks for an MPI program among the kernel's arguments and in the scripts that are run.
pub(crate) fn find_wrapped_mpi_program(
    argv: &[OsString],
    scripts: &[&Path],
    paths: ProgramSearchPaths<'_>,
) -> Option<WrappedMpiProgram> {
    if let Some(script) = scripts.iter().find(|script| imports_module(script, "mpi4py")) {
        return Some(WrappedMpiProgram { file: script.to_path_buf(), is_python: true });
    }
    let words = candidate_program_words(argv, scripts, paths)?;
    let kernel = argv.first().map(|name| name.to_string_lossy().into_owned());
    if kernel.iter().chain(&words).any(|word| is_mpi_launcher(word)) {
        return None;
    }
    words.into_iter().take(PROGRAM_LOOKUPS_MAX).find_map(|word| {
        let file = resolve_program_word(&word, scripts, paths)?;
        // Programs on PATH are examined only if they name an MPI library themselves.
        if !word.contains('/') && !links_mpi(&file) {
            return None;
        }
        match recognise(&file, paths.library_path) {
            DetectedMpi::NotMpi => None,
            _ => Some(WrappedMpiProgram { file, is_python: false }),
        }
    })
}

/// Collects the distinct words that may name a program, from the kernel's arguments, its scripts, and the scripts that
/// these name. `None` if one of `scripts` is unreadable.
pub(crate) fn candidate_program_words(
    argv: &[OsString],
    scripts: &[&Path],
    paths: ProgramSearchPaths<'_>,
) -> Option<Vec<String>> {
    let (mut variables, mut words) = (ShellVariableExpander::new(paths.vars), Vec::new());
    for arg in argv.get(1..).unwrap_or_default() {
        words.extend(split_words(&variables.expand(&arg.to_string_lossy())).map(str::to_owned));
    }
    let mut seen = BTreeSet::new();
    words.retain(|word| !word.starts_with('-') && seen.insert(word.clone()));
    let is_name = |word: &&str| !word.starts_with('-') && word.parse::<u32>().is_err();
    let mut add_script = |text: &str, words: &mut Vec<String>| {
        for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
            let line = variables.expand(line);
            let is_utility = |command: &&str| {
                split_words(command).next().is_some_and(|it| {
                    SHELL_UTILITY_NAMES.contains(&it.trim_start_matches("/usr").trim_start_matches("/bin/"))
                })
            };
            let commands =
                line.split([';', '&', '|', '(', ')', '{', '`']).filter(|command| !is_utility(command));
            let named =
                commands.flat_map(|command| split_words(command).filter(is_name).take(COMMAND_WORDS_MAX));
            words.extend(named.map(str::to_owned).filter(|word| seen.insert(word.clone())));
        }
    };
    for script in scripts {
        add_script(&read_script_text(script)?, &mut words);
    }
    let mut read: BTreeSet<PathBuf> = scripts.iter().map(|script| script.to_path_buf()).collect();
    for at in 0..PROGRAM_LOOKUPS_MAX {
        let Some(word) = words.get(at) else { break };
        if let Some(script) = inner_script(word, scripts, paths).filter(|script| read.insert(script.clone()))
        {
            add_script(&read_script_text(&script).unwrap_or_default(), &mut words);
        }
    }
    Some(words)
}

/// Returns the file of the script that a word names, either by its path or as `NAME.sh`.
fn inner_script(word: &str, scripts: &[&Path], paths: ProgramSearchPaths<'_>) -> Option<PathBuf> {
    if word.ends_with(".sh") {
        return Some(paths.cwd.join(word))
            .filter(|file| file.is_file())
            .or_else(|| resolve_program_word(word, scripts, paths));
    }
    if !word.contains('/') {
        return None;
    }
    let file = resolve_program_word(word, scripts, paths)?;
    let mut begin = [0; 2];
    File::open(&file).and_then(|mut file| file.read_exact(&mut begin)).ok()?;
    if begin == *b"#!" { Some(file) } else { None }
}

pub(crate) fn is_mpi_launcher(word: &str) -> bool {
    let name = word.rsplit('/').next().unwrap_or_default();
    MPI_LAUNCHER_NAMES.iter().any(|launcher| name.split('.').next() == Some(launcher))
}

/// Resolves a word from one of these scripts to the executable that it names, if any.
pub(crate) fn resolve_program_word(
    word: &str,
    scripts: &[&Path],
    paths: ProgramSearchPaths<'_>,
) -> Option<PathBuf> {
    if word.starts_with("/dev/") || word.contains('$') && !word.contains('/') {
        return None;
    }
    let find = |name: &OsStr| kernel::find_executable(name, paths.path, paths.cwd).ok();
    // A script names a program beside itself as `$(dirname "$0")/model` or `$HERE/model`.
    let beside = |script: &&Path| find(script.with_file_name(word.rsplit_once('/')?.1).as_os_str());
    find(OsStr::new(word)).or_else(|| scripts.iter().find_map(beside))
}

/// Splits a shell command roughly into words, leaving out assignments and the keywords that precede a command.
fn split_words(command: &str) -> impl Iterator<Item = &str> {
    const SHELL_KEYWORDS: [&str; 8] = ["do", "then", "else", "elif", "if", "while", "until", "!"];
    let words = command.split(|c: char| c.is_whitespace() || ";&|()<>\"'`".contains(c));
    words.filter(|word| !word.is_empty() && !word.contains('=') && !SHELL_KEYWORDS.contains(word))
}

/// Reads the start of a script. Returns an empty string for a binary file, and `None` if it cannot be read.
fn read_script_text(path: &Path) -> Option<String> {
    let mut bytes = Vec::with_capacity(SCRIPT_BYTES_MAX as usize);
    File::open(path).ok()?.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let is_text = !bytes.contains(&0);
    Some(if is_text { String::from_utf8_lossy(&bytes).into_owned() } else { String::new() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_command_is_split_into_words() {
        let words: Vec<&str> = split_words("do A=1 nice -n 5 './my ocean' >out").collect();
        assert_eq!(words, ["nice", "-n", "5", "./my", "ocean", "out"]);
    }

    #[test]
    fn mpi4py_imports_are_detected_in_scripts() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("k");
        let paths = ProgramSearchPaths { path: None, library_path: "", cwd: dir.path(), vars: &[] };
        let argv = ["python3", "k"].map(OsString::from);
        let is_found = |text: &str| {
            std::fs::write(&script, text).unwrap();
            find_wrapped_mpi_program(&argv, &[&script], paths).is_some()
        };
        assert!(is_found("import sys\nfrom mpi4py import MPI\n"));
        assert!(!is_found("# from mpi4py import MPI\nprint('import mpi4py')\n"));
        assert!(!is_found("#!/bin/sh\nls -l\necho hi | cat\n"));
        assert!(!is_found("\0\0from mpi4py import MPI\n"));
        std::fs::write(dir.path().join("model.py"), "import model, solver").unwrap();
        assert!(!is_found("from model import run"));
        std::fs::write(dir.path().join("solver.py"), "import mpi4py.MPI as M").unwrap();
        assert!(is_found("from model import run"));
    }

    #[test]
    fn known_wrappers_are_stripped() {
        let path = std::env::var_os("PATH");
        for (line, behind, is_mpi4py) in [
            ("env A=1 nice -n 5 sh -c env", "sh", false),
            ("/usr/bin/env A=1", "/usr/bin/env", false),
            ("ls env sh", "ls", false),
            ("env python3 -u -m mpi4py.futures a.py", "python3", true),
            ("python3 a.py -m mpi4py", "python3", false),
        ] {
            let argv: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let (found, _) = strip_wrappers(&argv, Path::new(""), path.as_deref(), Path::new("/"));
            assert_eq!((found[0].to_str().unwrap(), runs_mpi4py(found)), (behind, is_mpi4py), "{line}");
        }
    }
}
