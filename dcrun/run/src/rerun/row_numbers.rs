//! Finds out whether a job's code uses the number of its row. Such a row must run again if it has moved: its files may
//! be named by that number, and the row that takes its place would overwrite them.

use std::path::Path;

const NUMBER_VARIABLES: [&str; 3] = ["DC_SUBTASK", "DC_ARRAY_TASK_ID", "SLURM_ARRAY_TASK_ID"];
const SCRIPT_BYTES_MAX: u64 = 1 << 20;

/// Whether code names a variable that has the number of its row.
pub(super) fn is_number_in_code(code: &[u8]) -> bool {
    let mut words = code.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    words.any(|word| NUMBER_VARIABLES.iter().any(|name| name.as_bytes() == word))
}

/// Whether a file is a script that names such a variable. In a compiled program the name says nothing, since dc's own
/// library has it.
pub(super) fn is_number_in_script(path: &Path) -> bool {
    if !matches!(path.metadata(), Ok(file) if file.len() <= SCRIPT_BYTES_MAX) {
        return false;
    }
    match std::fs::read(path) {
        Ok(text) => !text.contains(&0) && is_number_in_code(&text),
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_name_of_a_variable_counts() {
        for code in ["echo >out$DC_SUBTASK", "f(os.environ['SLURM_ARRAY_TASK_ID'])", "${DC_ARRAY_TASK_ID}_x"]
        {
            assert!(is_number_in_code(code.as_bytes()), "{code}");
        }
        for code in ["", "$DC_SUBTASKS_TOTAL", "$DC_SUBTASK_NAME", "$MY_DC_SUBTASK"] {
            assert!(!is_number_in_code(code.as_bytes()), "{code}");
        }
    }
}
