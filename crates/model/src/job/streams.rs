//! The requested sources and targets of a job's streams: a section of the job record, written only if
//! something was requested.

use crate::codec::Variants;
use crate::stored::Stored;
use crate::{layout, layouts};
use std::path::PathBuf;

/// The options for the ranks' streams.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StreamOptions {
    /// Target of standard output; `None`: dcrun's own.
    pub stdout: Option<OutputTo>,
    /// Target of standard error; `None`: dcrun's own.
    pub stderr: Option<OutputTo>,
    pub stdin: InputFrom,
    /// The kind of dcrun's own standard input when the job started.
    pub found: Found,
    /// Whether output is passed on as it is read, not line by line.
    pub unbuffered: bool,
    /// Whether standard output becomes the result.
    pub result_stdout: bool,
}

/// The target of an output stream, other than dcrun's own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OutputTo {
    Nowhere,
    /// The file named by this pattern.
    File(Vec<u8>),
}

/// The source of standard input.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum InputFrom {
    #[default]
    Default,
    /// Empty input.
    Nowhere,
    /// dcrun's own input, for this subtask only.
    Own(u32),
    /// dcrun's own input, for all subtasks, each from the beginning.
    OwnForAll,
    /// The file named by this pattern.
    File(Vec<u8>),
}

/// The kind of dcrun's own standard input when the job started, if ranks read it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Found {
    #[default]
    Nothing,
    /// A pipe, or another source that can be read only once.
    Stream,
    File {
        path: PathBuf,
        /// The offset at which reading started, in bytes.
        offset: u64,
    },
}

layouts! { Stored;
    struct StreamOptions { stdout: Target, stderr: Target, stdin, found, unbuffered, result_stdout }
    enum OutputTo: u8, "output" { 1 => Nowhere, 2 => File(pattern) }
    enum InputFrom: u8, "input" { 0 => Default, 1 => Nowhere, 2 => Own(subtask), 3 => OwnForAll, 4 => File(pattern) }
    enum Found: u8, "kind of input" { 0 => Nothing, 1 => Stream, 2 => File { path, offset } }
}

/// Layout of an optional output target: the tag 0 encodes `None`.
struct Target;
layout!(Target: Option<OutputTo>, 1,
|to, w| match to {
    None => w.u8(0),
    Some(to) => Stored::put(to, w),
},
|r| match r.u8()? {
    0 => Ok(None),
    tag => Stored::get_fields(tag, r).map(Some),
});
