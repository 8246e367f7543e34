//! Each run of a script has a new TMPDIR under another name. A step is the same step in both, and goes on in the new one.

use crate::messages;
use crate::process_env::ProcessEnv;
use dc_model::Subtask;
use dc_model::job::{JobRecord, OriginalStdin, OutputTarget, StdinOption};
use dc_model::node::tmpdir::{TMPDIR_VARIABLES, env_value};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// Stands for the script's TMPDIR in what identifies a step.
const PLACEHOLDER: &[u8] = b"$TMPDIR";

/// Returns `text` without the name that the script's TMPDIR has in this run.
pub(crate) fn without_tmpdir_name(text: &[u8], at: &ProcessEnv) -> Vec<u8> {
    let Some(tmpdir) = at.var(TMPDIR_VARIABLES[0]).map(OsStr::as_bytes) else { return text.to_vec() };
    let renamed = TmpdirRenaming { old: tmpdir, new: PLACEHOLDER }.bytes(text);
    // A path that is kept as bytes is printed as a list of numbers.
    let numbers = format!("{tmpdir:?}");
    replace(&renamed, numbers.trim_matches(['[', ']']).as_bytes(), PLACEHOLDER)
}

/// Whether the working directory is one that mktemp(1) has made in the TMPDIR. The next run gets another name.
pub(crate) fn is_in_random_directory(at: &ProcessEnv) -> bool {
    let Some(tmpdir) = at.var(TMPDIR_VARIABLES[0]) else { return false };
    let Ok(tmpdir) = Path::new(tmpdir).canonicalize() else { return false };
    let Ok(inside) = at.cwd.strip_prefix(tmpdir) else { return false };
    inside.iter().any(|name| match name.as_bytes().strip_prefix(b"tmp.") {
        Some(random) => random.len() == 10 && random.iter().all(u8::is_ascii_alphanumeric),
        None => false,
    })
}

/// Changes the paths of a resumed job from the TMPDIR of its first run to that of this run. Returns whether any of them
/// was in it.
pub(crate) fn rename_tmpdir(record: &mut JobRecord, at: &ProcessEnv) -> bool {
    let Some(new) = at.var(TMPDIR_VARIABLES[0]).map(OsStr::as_bytes) else { return false };
    let Some(old) = env_value(&record.env, TMPDIR_VARIABLES[0]).map(<[u8]>::to_vec) else { return false };
    if old == new {
        return false;
    }
    let renaming = TmpdirRenaming { old: &old, new };
    for variable in &mut record.env {
        *variable = renaming.bytes(variable);
    }
    let before = record.clone();
    renaming.apply_to_paths(record);
    *record != before
}

#[derive(Debug, thiserror::Error)]
#[error("it has worked in the TMPDIR of the script's earlier run, which is gone")]
pub struct ResultsInOldTmpdir;

/// Prepares a resumed job for this run's TMPDIR. `has_done_subtasks`: whether some would not run again.
///
/// # Errors
/// If the job may have left its results in the earlier TMPDIR.
pub(crate) fn follow_tmpdir(
    record: &mut JobRecord,
    has_done_subtasks: bool,
    at: &ProcessEnv,
) -> Result<(), ResultsInOldTmpdir> {
    let has_renamed_paths = rename_tmpdir(record, at);
    let Some(tmpdir) = at.var(TMPDIR_VARIABLES[0]).map(Path::new) else { return Ok(()) };
    let has_lost_files = is_cwd_in(record, tmpdir) && !are_other_files_stored(record, tmpdir);
    if has_renamed_paths && (has_done_subtasks || has_lost_files) && record.options.merges.is_empty() {
        return Err(ResultsInOldTmpdir);
    }
    let inside = [tmpdir.as_os_str().as_bytes(), b"/"].concat();
    let is_used = has_renamed_paths || record.env.iter().any(|variable| contains(variable, &inside));
    if is_used && !are_other_files_stored(record, tmpdir) {
        messages::print_message(
            "the TMPDIR of the script's earlier run is gone, with what this step had written there except checkpoints",
        );
    }
    Ok(())
}

/// Whether the starter stores all that a step writes in the TMPDIR with its restart files.
fn are_other_files_stored(record: &JobRecord, tmpdir: &Path) -> bool {
    let Some(files) = &record.options.node.restart_files else { return false };
    let is_independent = record.subtasks.len() > 1 && record.options.mpi.is_none();
    let has_pattern_there = files.patterns.iter().any(|pattern| Path::new(pattern).starts_with(tmpdir));
    !is_independent && (is_cwd_in(record, tmpdir) || has_pattern_there)
}

fn is_cwd_in(record: &JobRecord, tmpdir: &Path) -> bool {
    matches!(tmpdir.canonicalize(), Ok(real) if record.cwd.starts_with(&real))
}

struct TmpdirRenaming<'a> {
    old: &'a [u8],
    new: &'a [u8],
}

impl TmpdirRenaming<'_> {
    fn bytes(&self, text: &[u8]) -> Vec<u8> {
        if contains(text, self.old) {
            return replace(text, self.old, self.new);
        }
        // A working directory has its symbolic links resolved, so only the names of the job and the run are the same.
        replace(text, job_and_run(self.old), job_and_run(self.new))
    }

    fn path(&self, path: &mut PathBuf) {
        *path = OsString::from_vec(self.bytes(path.as_os_str().as_bytes())).into();
    }

    fn text(&self, text: &mut String) {
        *text = String::from_utf8_lossy(&self.bytes(text.as_bytes())).into_owned();
    }

    fn apply_to_paths(&self, record: &mut JobRecord) {
        self.path(&mut record.cwd);
        self.path(&mut record.kernel.path);
        for program in &mut record.programs {
            self.path(&mut program.path);
        }
        if let Some(domain) = &mut record.domain {
            self.path(&mut domain.file.path);
        }
        for word in &mut record.argv {
            *word = self.bytes(word);
        }
        record.subtasks = std::mem::take(&mut record.subtasks).map(|subtask| {
            let args = subtask.args.iter().map(|word| self.bytes(word)).collect();
            Subtask { args, ..subtask }
        });
        for merge in &mut record.options.merges {
            self.path(&mut merge.path);
        }
        let streams = &mut record.options.streams;
        for target in [&mut streams.stdout, &mut streams.stderr] {
            if let Some(OutputTarget::File(pattern)) = target {
                *pattern = self.bytes(pattern);
            }
        }
        if let StdinOption::File(pattern) = &mut streams.stdin {
            *pattern = self.bytes(pattern);
        }
        if let OriginalStdin::File { path, .. } = &mut streams.original_stdin {
            self.path(path);
        }
        if let Some(files) = &mut record.options.node.restart_files {
            let texts = files.patterns.iter_mut().chain(&mut files.done_pattern);
            for text in texts.chain(&mut files.restart_command).chain(&mut files.restart_input) {
                self.text(text);
            }
            if let Some(dc_model::job::SaveMethod::Command(command)) = &mut files.save_by {
                self.text(command);
            }
        }
    }
}

/// The last two components of the path of a TMPDIR.
fn job_and_run(tmpdir: &[u8]) -> &[u8] {
    let path = Path::new(OsStr::from_bytes(tmpdir));
    match path.ancestors().nth(2).and_then(|base| path.strip_prefix(base).ok()) {
        Some(end) => end.as_os_str().as_bytes(),
        None => tmpdir,
    }
}

pub(crate) fn contains(text: &[u8], part: &[u8]) -> bool {
    !part.is_empty() && text.windows(part.len()).any(|window| window == part)
}

fn replace(mut text: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut replaced = Vec::with_capacity(text.len());
    while let Some((first, rest)) = text.split_first() {
        if !old.is_empty() && text.starts_with(old) {
            replaced.extend(new);
            text = &text[old.len()..];
        } else {
            replaced.push(*first);
            text = rest;
        }
    }
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renaming_follows_symbolic_links_and_replaces_once() {
        let renaming = TmpdirRenaming { old: b"/tmp/dc-7-ab/1", new: b"/tmp/dc-7-ab/10" };
        assert_eq!(renaming.bytes(b"--out=/tmp/dc-7-ab/1/x"), b"--out=/tmp/dc-7-ab/10/x");
        assert_eq!(renaming.bytes(b"/local/dc-7-ab/1"), b"/local/dc-7-ab/10");
        assert_eq!(renaming.bytes(b"/home/ann/1"), b"/home/ann/1");
    }
}
