//! The requested sources and targets of a job's streams: a section of the job record, written only if
//! something was requested.

use crate::codec::EnumLayout;
use crate::stored::StoredFormat;
use crate::syntax::pattern::FilePattern;
use crate::{layout, layouts};
use std::path::PathBuf;

/// The options for the ranks' streams.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StreamOptions {
    /// Target of standard output; `None`: dcrun's own.
    pub stdout: Option<OutputTarget>,
    /// Target of standard error; `None`: dcrun's own.
    pub stderr: Option<OutputTarget>,
    pub stdin: StdinOption,
    /// The kind of dcrun's own standard input when the job started.
    pub original_stdin: OriginalStdin,
    /// Whether output is passed on as it is read, not line by line.
    pub unbuffered: bool,
    /// Whether standard output becomes the result.
    pub result_stdout: bool,
}

/// The target of an output stream, other than dcrun's own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OutputTarget {
    Nowhere,
    /// The file named by this pattern.
    File(Vec<u8>),
}

/// The source of standard input.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum StdinOption {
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
pub enum OriginalStdin {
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

impl StreamOptions {
    /// The patterns of the files of standard output, error and input.
    pub fn file_patterns(&self) -> impl Iterator<Item = FilePattern> {
        let mut texts = Vec::new();
        for target in [&self.stdout, &self.stderr] {
            if let Some(OutputTarget::File(text)) = target {
                texts.push(text);
            }
        }
        if let StdinOption::File(text) = &self.stdin {
            texts.push(text);
        }
        texts.into_iter().filter_map(|text| FilePattern::parse(text).ok())
    }
}

layouts! { StoredFormat;
    struct StreamOptions { stdout: OptionalOutputLayout, stderr: OptionalOutputLayout, stdin, original_stdin, unbuffered, result_stdout }
    enum OutputTarget: u8, "output" { 1 => Nowhere, 2 => File(pattern) }
    enum StdinOption: u8, "input" { 0 => Default, 1 => Nowhere, 2 => Own(subtask), 3 => OwnForAll, 4 => File(pattern) }
    enum OriginalStdin: u8, "kind of input" { 0 => Nothing, 1 => Stream, 2 => File { path, offset } }
}

/// Layout of an optional output target: the tag 0 encodes `None`.
struct OptionalOutputLayout;
layout!(OptionalOutputLayout: Option<OutputTarget>, 1,
|to, w| match to {
    None => w.u8(0),
    Some(to) => StoredFormat::put(to, w),
},
|r| match r.u8()? {
    0 => Ok(None),
    tag => StoredFormat::get_fields(tag, r).map(Some),
});
