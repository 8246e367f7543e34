//! The source of the ranks' standard input: dcrun's own, examined once, or a file. A file is never read here;
//! each attempt opens it anew. A terminal is only read if it was asked for by name, or for an MPI job.

use crate::prepare::JobSetupError;
use dc_model::SubtaskId;
use dc_model::job::{JobOptions, JobRecord, OriginalStdin, StdinOption, StdinSource, StreamOptions};
use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::syntax::size;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::stat::{SFlag, fstat};
use nix::unistd::{Whence, dup2_stdin, getpgrp, isatty, lseek, read, tcgetpgrp};
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Default limit on buffered pipe input; `DC_STDIN_KEEP` overrides it.
pub(crate) const DEFAULT_STDIN_BUFFER_BYTES: u64 = 64 << 20;
/// Upper limit for `DC_STDIN_KEEP`.
const STDIN_BUFFER_BYTES_MAX: u64 = 1 << 40;
/// How long the program that has started dcrun may take to close a pipe into which it writes nothing.
const PIPE_END_WAIT_MS: u16 = 1000;
/// dcrun's own standard input, as a path that can be opened anew.
const OWN_STDIN_PATH: &str = "/proc/self/fd/0";

/// The kind of dcrun's own stdin.
#[derive(Clone, Debug)]
struct OwnStdinKind {
    found: OriginalStdin,
    terminal: bool,
    device: bool,
}

fn inspect_stdin() -> OwnStdinKind {
    let stdin = io::stdin();
    let terminal = isatty(&stdin).unwrap_or(false);
    let kind = fstat(&stdin).map(|stat| SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT);
    let found = match kind {
        Ok(SFlag::S_IFIFO | SFlag::S_IFSOCK) => OriginalStdin::Stream,
        Ok(SFlag::S_IFREG) => {
            let offset = lseek(&stdin, 0, Whence::SeekCur).ok().and_then(|at| u64::try_from(at).ok());
            // A file that may not be opened again, such as another user's, is read like a pipe.
            match (std::fs::read_link(OWN_STDIN_PATH), offset, File::open(OWN_STDIN_PATH)) {
                (Ok(path), Some(offset), Ok(_)) => OriginalStdin::File { path, offset },
                _ => OriginalStdin::Stream,
            }
        }
        _ => OriginalStdin::Nothing,
    };
    OwnStdinKind { found, terminal, device: matches!(kind, Ok(SFlag::S_IFCHR | SFlag::S_IFBLK)) }
}

/// Determines what the ranks' stdin is (a file, a stream or nothing), for a new job's record.
#[must_use]
pub(crate) fn detect_original_stdin(options: &JobOptions) -> OriginalStdin {
    let is_in_foreground = || tcgetpgrp(io::stdin()) == Ok(getpgrp());
    match options.streams.stdin {
        StdinOption::Nowhere | StdinOption::File(_) => OriginalStdin::Nothing,
        StdinOption::Default if options.mpi.is_some() && is_in_foreground() => OriginalStdin::Stream,
        StdinOption::Default => inspect_stdin().found,
        StdinOption::Own(_) | StdinOption::OwnForAll => {
            let own = inspect_stdin();
            // Asked for by name: a terminal or another device is read, too, but not /dev/null.
            if own.terminal || has_input(&own) {
                stream_if_nothing(own.found)
            } else {
                OriginalStdin::Nothing
            }
        }
    }
}

fn has_input(own: &OwnStdinKind) -> bool {
    let is_null = || std::fs::read_link(OWN_STDIN_PATH).is_ok_and(|path| path == Path::new("/dev/null"));
    own.found != OriginalStdin::Nothing || (own.device && !is_null())
}

fn stream_if_nothing(found: OriginalStdin) -> OriginalStdin {
    match found {
        OriginalStdin::Nothing => OriginalStdin::Stream,
        found => found,
    }
}

/// Returns where the starter gets the ranks' stdin from. With `StdinSource::Relay`, dcrun reads its own stdin and
/// forwards it.
///
/// # Errors
/// If there is no such subtask, or a file cannot be opened.
pub(crate) fn rank_stdin_source(record: &JobRecord, resumed: bool) -> Result<StdinSource, JobSetupError> {
    let streams = &record.options.streams;
    let total = record.subtasks.len();
    let only = match streams.stdin {
        StdinOption::Nowhere => return Ok(StdinSource::Null),
        StdinOption::File(ref pattern) => {
            check_stdin_file(record, pattern)?;
            return Ok(StdinSource::File(pattern.clone()));
        }
        StdinOption::Default => Some(SubtaskId(0)),
        StdinOption::Own(rank) if rank < total => Some(SubtaskId(rank)),
        StdinOption::Own(rank) => return Err(JobSetupError::InputRank { rank, total }),
        StdinOption::OwnForAll => None,
    };
    match (&streams.original_stdin, resumed) {
        (OriginalStdin::Nothing, _) => Ok(StdinSource::Null),
        (OriginalStdin::File { path, offset }, true) => {
            File::open(path).map_err(|source| JobSetupError::Read { path: path.clone(), source })?;
            Ok(StdinSource::FileAt { path: path.as_os_str().as_bytes().to_vec(), offset: *offset, only })
        }
        (OriginalStdin::File { offset, .. }, false) => {
            // Use the open descriptor, which stays the same if another file takes the name.
            let path = format!("/proc/{}/fd/0", std::process::id()).into_bytes();
            Ok(StdinSource::FileAt { path, offset: *offset, only })
        }
        (OriginalStdin::Stream, false) => Ok(StdinSource::Relay { only }),
        (OriginalStdin::Stream, true) => Ok(match replacement_stdin(&record.options) {
            Some(OriginalStdin::File { offset, .. }) => {
                let path = format!("/proc/{}/fd/0", std::process::id()).into_bytes();
                StdinSource::FileAt { path, offset, only }
            }
            Some(_) => StdinSource::Relay { only },
            None => StdinSource::Null,
        }),
    }
}

/// Turns a stdin file into a relayed source, because ranks on other hosts cannot open it. dcrun reads the file as its
/// own stdin and forwards it.
pub(crate) fn relay_for_cluster(source: StdinSource) -> Result<StdinSource, JobSetupError> {
    let StdinSource::FileAt { path, offset, only } = source else { return Ok(source) };
    let path = Path::new(std::ffi::OsStr::from_bytes(&path));
    // The file is opened anew, so that the offset of a loop which reads it does not advance.
    let opened = File::open(path).and_then(|mut file| {
        file.seek(SeekFrom::Start(offset))?;
        Ok(dup2_stdin(file)?)
    });
    opened.map_err(|source| JobSetupError::Read { path: path.to_owned(), source })?;
    Ok(StdinSource::Relay { only })
}

/// Refuses to detach a job from input that it would have got. A pipe that has not ended may still bring some.
pub(crate) fn check_no_input_is_dropped(streams: &StreamOptions) -> Result<(), JobSetupError> {
    let stdin = io::stdin();
    let is_empty = match &streams.original_stdin {
        OriginalStdin::Nothing => true,
        OriginalStdin::File { offset, .. } => fstat(&stdin).is_ok_and(|file| file.st_size as u64 <= *offset),
        OriginalStdin::Stream if isatty(&stdin) == Ok(true) => streams.stdin == StdinOption::Default,
        OriginalStdin::Stream => {
            let mut polled = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
            poll(&mut polled, PIPE_END_WAIT_MS) == Ok(1) && read(&stdin, &mut [0]) == Ok(0)
        }
    };
    if is_empty { Ok(()) } else { Err(JobSetupError::DetachedInput) }
}

/// Returns the stdin of the resuming dcrun, if it has any. It replaces the pipe that the job originally read.
fn replacement_stdin(options: &JobOptions) -> Option<OriginalStdin> {
    Some(detect_original_stdin(options)).filter(|found| *found != OriginalStdin::Nothing)
}

/// Checks before anything runs that the ranks' stdin file can be read, if its name has no `%` placeholders.
fn check_stdin_file(record: &JobRecord, pattern: &[u8]) -> Result<(), JobSetupError> {
    if pattern.contains(&b'%') {
        return Ok(());
    }
    let name = FilePattern::parse(pattern)
        .ok()
        .and_then(|pattern| pattern.expand(&PatternValues::default(), dc_model::Rank(0), SubtaskId(0)).ok());
    let Some(name) = name else { return Ok(()) };
    let path = record.cwd.join(std::ffi::OsStr::from_bytes(&name));
    let opened = std::fs::metadata(&path).and_then(|meta| match meta.is_dir() {
        true => Err(io::Error::from(io::ErrorKind::IsADirectory)),
        // A named pipe is not opened: that would wait, or take something out of it.
        false if !meta.is_file() => Ok(()),
        false => File::open(&path).map(drop),
    });
    opened.map_err(|source| JobSetupError::Read { path, source })
}

/// Parses `DC_STDIN_KEEP`: how much pipe input is buffered.
///
/// # Errors
/// If the value is not a number of bytes.
pub(crate) fn parse_buffer_bytes(given: Option<&std::ffi::OsStr>) -> Result<u64, JobSetupError> {
    let Some(given) = given else { return Ok(DEFAULT_STDIN_BUFFER_BYTES) };
    let bad = || JobSetupError::StdinKeep { given: given.to_string_lossy().into_owned() };
    let bytes = given.to_str().and_then(|text| size::parse_bytes(text).ok());
    bytes.filter(|bytes| *bytes <= STDIN_BUFFER_BYTES_MAX).ok_or_else(bad)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;

    #[test]
    fn stdin_buffer_limit_is_parsed() {
        let kept = |text: &str| parse_buffer_bytes(Some(OsStr::new(text))).ok();
        assert_eq!(parse_buffer_bytes(None).unwrap(), 64 << 20);
        assert_eq!(kept("0"), Some(0));
        assert_eq!(kept("5000"), Some(5000));
        assert_eq!((kept("2k"), kept("3M"), kept("1g")), (Some(2048), Some(3 << 20), Some(1 << 30)));
        for bad in ["", "k", "-1", "1.5M", "99999999T", "99999999999G", "1 M"] {
            assert_eq!(kept(bad), None, "{bad}");
        }
    }
}
