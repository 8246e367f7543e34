//! Refuses command lines that are valid, but with which the program would not get what its user has meant.

use crate::request::{NewJobRequest, RunOptions, SubtaskSource};
use dc_model::job::JobRecord;
use dc_sys::files::escaped;
use std::io::Read;
use thiserror::Error;

/// Options of dcrun that programs rarely have.
const OWN_OPTIONS: [&str; 3] = ["--subtasks", "--subtask-time", "--merge table:"];
const HEADER_BYTES_MAX: u64 = 2048;

#[derive(Debug, Error)]
pub enum CommandSlip {
    #[error("{0} stands after the program, which would get it; dcrun's options go before")]
    LateOption(&'static str),
    #[error("{} would be given to the program as typed; --subtasks FILE names a table for it", escaped(.0))]
    NoTable(String),
    #[error("dcrun would ignore the #SBATCH and #DC lines of {}; dcbatch obeys them", escaped(.0))]
    Directives(String),
}

/// A command after `--` is meant as it stands, and so is one of dcmpiexec, as under mpirun.
pub(super) fn check_command(
    job: &NewJobRequest,
    record: &JobRecord,
    run_options: &RunOptions,
) -> Result<(), CommandSlip> {
    if job.has_dashes || run_options.is_mpiexec || matches!(job.work, SubtaskSource::Commands { .. }) {
        return Ok(());
    }
    let words = Vec::from_iter(job.kernel.iter().map(|word| word.to_string_lossy()));
    let line = words.join(" ");
    if has_directives(record) {
        return Err(CommandSlip::Directives(record.name.clone()));
    }
    if line.contains("dcrun") {
        return Ok(());
    }
    if let Some(option) = OWN_OPTIONS.into_iter().find(|option| line.contains(&format!(" {option}"))) {
        return Err(CommandSlip::LateOption(option));
    }
    if !matches!(job.work, SubtaskSource::List { .. })
        && !line.contains("awk")
        && let Some(word) = words.iter().find(|word| has_placeholder(word))
    {
        return Err(CommandSlip::NoTable(word.to_string()));
    }
    Ok(())
}

/// Whether a word is like `{lr}`, `--lr={lr}` or `in/{name}.dat`, and not code with braces.
fn has_placeholder(word: &str) -> bool {
    let is_name = |name: &str| {
        name.starts_with(char::is_alphabetic)
            && name.chars().all(|letter| letter.is_alphanumeric() || letter == '_')
    };
    let is_plain = word.chars().all(|letter| letter.is_alphanumeric() || "_-./={}".contains(letter));
    let mut braced = word.split('{').skip(1).filter_map(|rest| rest.split_once('}'));
    is_plain && braced.any(|(name, _)| is_name(name))
}

fn has_directives(record: &JobRecord) -> bool {
    let mut header = Vec::new();
    let Ok(file) = std::fs::File::open(&record.kernel.path) else { return false };
    let _ = file.take(HEADER_BYTES_MAX).read_to_end(&mut header);
    let mut lines = header.split(|byte| *byte == b'\n');
    header.starts_with(b"#!") && lines.any(|line| line.starts_with(b"#SBATCH ") || line.starts_with(b"#DC "))
}
