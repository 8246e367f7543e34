//! The options of a job whose subtasks are workers that answer items (dc-items(7)).

use crate::layouts;
use crate::stored::StoredFormat;
use std::path::PathBuf;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemOptions {
    /// Absolute path of the items' file; `None`: dcrun's standard input.
    pub input: Option<PathBuf>,
    /// The absolute path of the file for the answers; `None`: dcrun's standard output.
    pub output: Option<PathBuf>,
    pub is_framed: bool,
    pub is_unordered: bool,
    /// Whether answers are logged in the job's directory.
    pub is_logged: bool,
    /// An item is set aside once it has killed a worker this many times.
    pub deaths_max: u32,
}

layouts! { StoredFormat;
    struct ItemOptions { input, output, is_framed, is_unordered, is_logged, deaths_max }
}
