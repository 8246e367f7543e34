//! Errors in a dc.toml: one line each, with position and remedy.

use dc_sys::files::escaped;
use std::fmt;
use std::path::PathBuf;
use thiserror::Error;

/// How many problems of one dc.toml are reported at most.
const PROBLEMS_REPORTED_MAX: usize = 20;

/// A problem in a dc.toml, and its position.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ConfigProblem {
    /// The line, counted from 1.
    pub line: usize,
    /// The column in characters, counted from 1.
    pub column: usize,
    /// A message that describes the problem and its remedy.
    pub message: String,
}

/// Why the configuration cannot be loaded.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("{}: {source}", escaped(.path))]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{} is longer than {bytes_max} bytes, the limit for a dc.toml", escaped(.path))]
    TooLarge {
        path: PathBuf,
        /// The limit, in bytes.
        bytes_max: u64,
    },
    /// Another user could have written the file.
    #[error("{} {why}: this file is not trusted; to use it anyway, name it in {}", escaped(.path), crate::CONFIG_VARIABLE)]
    Untrusted { path: PathBuf, why: String },
    /// The file has problems; each is reported on its own line.
    #[error("{}", describe_problems(.path, .mistakes))]
    Mistakes {
        path: PathBuf,
        /// In the order of the file; never empty.
        mistakes: Vec<ConfigProblem>,
    },
    /// A required setting is missing.
    #[error("{0}")]
    Missing(String),
}

fn describe_problems(path: &std::path::Path, mistakes: &[ConfigProblem]) -> String {
    let line = |m: &ConfigProblem| format!("{}:{}:{}: {}", escaped(path), m.line, m.column, m.message);
    let mut lines: Vec<String> = mistakes.iter().take(PROBLEMS_REPORTED_MAX).map(line).collect();
    if mistakes.len() > PROBLEMS_REPORTED_MAX {
        lines.push(format!("{}: and {} more", escaped(path), mistakes.len() - PROBLEMS_REPORTED_MAX));
    }
    lines.join("\n")
}

/// Quotes text from dc.toml for an error message: escaped, and cut if it is long.
pub(crate) fn quote_for_message(text: &str) -> impl fmt::Display {
    let cut: String = text.chars().take(60).collect();
    let more = if cut.len() < text.len() { "…" } else { "" };
    format!("`{}{more}`", escaped(&cut))
}
