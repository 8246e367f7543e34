//! The requested sources and targets of a job's streams: a section of the job record, written only if
//! something was requested.

use crate::codec::{DecodeError, Reader, Writer};
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

/// The options for the ranks' streams.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StreamOptions {
    /// Target of standard output; `None`: dcrun's own.
    pub stdout: Option<OutputTo>,
    /// Target of standard error; `None`: dcrun's own.
    pub stderr: Option<OutputTo>,
    pub stdin: InputFrom,
    /// The kind of dcrun's own standard input when the job began.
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

/// The kind of dcrun's own standard input when the job began, if ranks read it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Found {
    #[default]
    Nothing,
    /// A pipe, or another source that can be read only once.
    Stream,
    File {
        path: PathBuf,
        /// The offset at which reading began, in bytes.
        offset: u64,
    },
}

fn put_output(w: &mut Writer, to: Option<&OutputTo>) {
    match to {
        None => w.u8(0),
        Some(OutputTo::Nowhere) => w.u8(1),
        Some(OutputTo::File(pattern)) => {
            w.u8(2);
            w.bytes(pattern);
        }
    }
}

fn get_output(r: &mut Reader<'_>) -> Result<Option<OutputTo>, DecodeError> {
    Ok(match r.u8()? {
        0 => None,
        1 => Some(OutputTo::Nowhere),
        2 => Some(OutputTo::File(r.bytes()?.to_vec())),
        _ => return Err(DecodeError::Unknown("output")),
    })
}

impl StreamOptions {
    pub(super) fn encode(&self, w: &mut Writer) {
        put_output(w, self.stdout.as_ref());
        put_output(w, self.stderr.as_ref());
        match &self.stdin {
            InputFrom::Default => w.u8(0),
            InputFrom::Nowhere => w.u8(1),
            InputFrom::Own(subtask) => {
                w.u8(2);
                w.u32(*subtask);
            }
            InputFrom::OwnForAll => w.u8(3),
            InputFrom::File(pattern) => {
                w.u8(4);
                w.bytes(pattern);
            }
        }
        match &self.found {
            Found::Nothing => w.u8(0),
            Found::Stream => w.u8(1),
            Found::File { path, offset } => {
                w.u8(2);
                w.bytes(path.as_os_str().as_bytes());
                w.u64(*offset);
            }
        }
        w.u8(u8::from(self.unbuffered));
        w.u8(u8::from(self.result_stdout));
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (stdout, stderr) = (get_output(r)?, get_output(r)?);
        let stdin = match r.u8()? {
            0 => InputFrom::Default,
            1 => InputFrom::Nowhere,
            2 => InputFrom::Own(r.u32()?),
            3 => InputFrom::OwnForAll,
            4 => InputFrom::File(r.bytes()?.to_vec()),
            _ => return Err(DecodeError::Unknown("input")),
        };
        let found = match r.u8()? {
            0 => Found::Nothing,
            1 => Found::Stream,
            2 => Found::File { path: OsString::from_vec(r.bytes()?.to_vec()).into(), offset: r.u64()? },
            _ => return Err(DecodeError::Unknown("kind of input")),
        };
        let options = Self { stdout, stderr, stdin, found, unbuffered: r.bool()?, result_stdout: r.bool()? };
        // Each value has only one encoding: the default is encoded by leaving out the section.
        (options != Self::default()).then_some(options).ok_or(DecodeError::Impossible("section"))
    }
}
