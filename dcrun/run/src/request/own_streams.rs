//! Values of `-o`, `-e` and `-i` that name a standard stream of this command, such as /dev/stdout. A node that opened
//! such a name would get a stream of its starter, so the command passes the data on itself.

use super::RequestError;
use crate::own_descriptor::resolve_descriptor;
use dc_model::job::{OutputTarget, StdinOption, StreamOptions};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const STDIN: i32 = 0;
const STDOUT: i32 = 1;
const STDERR: i32 = 2;

/// Which of the ranks' streams go to the other stream of this command.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct StreamRedirects {
    stdout_to_stderr: bool,
    stderr_to_stdout: bool,
}

impl StreamRedirects {
    /// `output` and `error` are the values of `-o` and `-e`, which are relative to `directory`.
    #[must_use]
    pub fn new(output: Option<&OsStr>, error: Option<&OsStr>, directory: &Path) -> Self {
        let descriptor = |name: Option<&OsStr>| resolve_descriptor(&directory.join(name?));
        Self {
            stdout_to_stderr: descriptor(output) == Some(STDERR),
            stderr_to_stdout: descriptor(error.or(output)) == Some(STDOUT),
        }
    }

    /// Whether what a rank has written to this stream goes to the command's standard error.
    pub(crate) fn goes_to_stderr(self, is_from_stderr: bool) -> bool {
        if is_from_stderr { !self.stderr_to_stdout } else { self.stdout_to_stderr }
    }
}

/// Replaces the files that are standard streams of this command by those streams. Their names are relative to
/// `directory`.
///
/// # Errors
/// If a file is another descriptor of this command.
pub fn use_own_streams(streams: &mut StreamOptions, directory: &Path) -> Result<(), RequestError> {
    for (option, target) in [("-o", &mut streams.stdout), ("-e", &mut streams.stderr)] {
        if let Some(OutputTarget::File(name)) = target
            && is_own_stream(option, name, directory, &[STDOUT, STDERR])?
        {
            *target = None;
        }
    }
    if let StdinOption::File(name) = &streams.stdin
        && is_own_stream("-i", name, directory, &[STDIN])?
    {
        streams.stdin = StdinOption::OwnForAll;
    }
    Ok(())
}

fn is_own_stream(
    option: &'static str,
    name: &[u8],
    directory: &Path,
    usable: &[i32],
) -> Result<bool, RequestError> {
    match resolve_descriptor(&directory.join(OsStr::from_bytes(name))) {
        None => Ok(false),
        Some(descriptor) if usable.contains(&descriptor) => Ok(true),
        Some(_) => {
            Err(RequestError::Descriptor { option, given: String::from_utf8_lossy(name).into_owned() })
        }
    }
}
