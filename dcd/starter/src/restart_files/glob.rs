//! Patterns of restart files: the shell's wildcards, `{a,b}`, and the placeholders of output files.

use dc_model::syntax::pattern::FilePattern;

#[derive(Debug)]
pub struct FileGlob;

impl FileGlob {
    /// Checks a pattern as typed. The error is a one-line message.
    pub fn check(pattern: &str) -> Result<(), String> {
        FilePattern::parse(pattern.as_bytes()).map(drop).map_err(|why| why.to_string())
    }

    /// Whether a pattern as typed names other files for each subtask.
    #[must_use]
    pub fn is_per_subtask(pattern: &str) -> bool {
        FilePattern::parse(pattern.trim_end_matches('/').as_bytes())
            .is_ok_and(|it| it.is_per_array_task() || it.is_per_rank())
    }
}
