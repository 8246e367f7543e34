//! The sources and targets of the ranks' standard streams, as sent to the starter.

use crate::job::StdinSource;
use serde::{Deserialize, Serialize};

/// The target of an output stream of the ranks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum OutputSink {
    /// To dcrun, which displays it.
    #[default]
    Dcrun,
    Null,
    /// Into the file named by this pattern ([`crate::syntax::pattern::FilePattern`]), relative to the ranks' directory.
    File(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The output becomes the subtask's result.
    Result,
}

/// Where the ranks' three standard streams go and come from, and their options.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StreamPlan {
    pub stdout: OutputSink,
    /// Standard error. If it names the same file as standard output, both share one open file.
    pub stderr: OutputSink,
    pub stdin: StdinSource,
    /// Whether output is passed on as it is read, not line by line.
    pub unbuffered: bool,
    /// Whether lines in files begin with their rank.
    pub label: bool,
    /// Whether rank i runs subtask i and nothing else.
    pub ranks_are_subtasks: bool,
    /// Whether no output file was opened before: this is the job's first starter in its first run, or in a
    /// cluster the first on this node.
    pub is_first_open: bool,
    /// In a cluster: output files that several nodes may write belong to an earlier job if they were last written
    /// before this time. In ns since 1970, by the clock of the file system. It is the time of the submission, until
    /// [`super::ToStarter::OutputSince`] gives that of the start.
    pub since_ns: u64,
    /// The job's name, for patterns.
    #[serde(with = "serde_bytes")]
    pub name: Vec<u8>,
    /// The user's name, for patterns.
    #[serde(with = "serde_bytes")]
    pub user: Vec<u8>,
}

/// Whether more input follows a chunk of standard input.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[repr(u8)]
pub enum InputContinuation {
    /// More input follows on request.
    More = 0,
    End = 1,
    /// The rest of the input is lost, though there was some: the attempt's result cannot be correct.
    Lost = 2,
}
