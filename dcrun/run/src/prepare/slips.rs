//! Warnings about command lines that are valid, but probably not what was meant.

use crate::request::{NewJobRequest, SubtaskSource};
use dc_model::job::JobRecord;
use std::io::Read;

/// Options of dcrun that programs rarely have.
const OWN_OPTIONS: [&str; 3] = ["--subtasks", "--subtask-time", "--merge table:"];
const HEADER_BYTES_MAX: u64 = 2048;

pub(super) fn warnings(job: &NewJobRequest, record: &JobRecord) -> Vec<String> {
    let mut warnings = Vec::new();
    let words = Vec::from_iter(job.kernel.iter().map(|word| word.to_string_lossy()));
    let line = words.join(" ");
    if !job.has_dashes && !line.contains("dcrun") {
        if let Some(option) = OWN_OPTIONS.iter().find(|option| line.contains(&format!(" {option}"))) {
            warnings
                .push(format!("{option} stands after the program, which gets it; dcrun's options go before"));
        } else if job.work == SubtaskSource::Plain
            && !line.contains("awk")
            && let Some(word) = words.iter().find(|word| is_placeholder(word))
        {
            warnings.push(format!(
                "{word} is given to the program as typed; --subtasks FILE names a table for it"
            ));
        }
    }
    if has_directives(record) {
        warnings.push(format!("dcrun ignores the #SBATCH and #DC lines of {}; dcbatch obeys them", words[0]));
    }
    warnings
}

fn is_placeholder(word: &str) -> bool {
    let name = word.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or_default();
    !name.is_empty() && name.chars().all(|letter| letter.is_alphabetic() || letter == '_')
}

fn has_directives(record: &JobRecord) -> bool {
    let mut header = Vec::new();
    let Ok(file) = std::fs::File::open(&record.kernel.path) else { return false };
    let _ = file.take(HEADER_BYTES_MAX).read_to_end(&mut header);
    let mut lines = header.split(|byte| *byte == b'\n');
    header.starts_with(b"#!") && lines.any(|line| line.starts_with(b"#SBATCH ") || line.starts_with(b"#DC "))
}
