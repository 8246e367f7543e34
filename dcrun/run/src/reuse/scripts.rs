//! Finds the files that a job's shell script names, such as the program behind a wrapper or an array's list of parameters.

use super::members::Places;
use super::names::{names_in_word, redirected_names};
use super::sources::SYSTEM_DIRECTORIES;
use dc_model::job::JobRecord;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// No more of a script is read, so that a launch stays fast.
const SCRIPT_BYTES_MAX: u64 = 16 << 10;

/// The files that exist, and that the script does not write by `>`.
pub(super) fn files_in_scripts(record: &JobRecord) -> Vec<PathBuf> {
    let text = match record.submitted_script() {
        Some(script) if record.options.array.is_some() && !script.is_wrapped => script.text,
        // A script runs again from its first line, and its steps look after their own files.
        Some(_) => return Vec::new(),
        None => {
            let programs = [&record.kernel].into_iter().chain(&record.programs);
            programs.filter_map(|program| read_shell_script(&program.path)).flatten().collect()
        }
    };
    let mut names = BTreeSet::new();
    let mut written = Vec::new();
    for line in text.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii_start().starts_with(b"#")) {
        names.extend(names_in_word(line, &record.env));
        written.extend(redirected_names(line, &record.env));
    }
    let is_input = |name: &PathBuf| {
        let is_of_system = SYSTEM_DIRECTORIES.iter().any(|system| name.starts_with(system));
        !is_of_system && !written.contains(name) && Places::of_job(record).path_of(name).is_file()
    };
    names.into_iter().filter(is_input).collect()
}

fn read_shell_script(path: &Path) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    File::open(path).ok()?.take(SCRIPT_BYTES_MAX).read_to_end(&mut text).ok()?;
    let interpreter = text.split(|byte| *byte == b'\n').next()?.strip_prefix(b"#!").unwrap_or_default();
    let names_shell = interpreter.split(u8::is_ascii_whitespace).any(|word| word.ends_with(b"sh"));
    (names_shell || path.extension() == Some("sh".as_ref())).then_some(text)
}
