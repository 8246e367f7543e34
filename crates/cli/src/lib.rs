//! Functions shared by all commands: argument parsing, help, completion, error messages and exit statuses.

#[cfg(feature = "tables")]
pub mod columns;
pub mod completion;
mod help;
pub mod slurm;
#[cfg(feature = "tables")]
pub mod table;
#[cfg(feature = "tables")]
pub mod times;
pub mod usage;
#[cfg(feature = "zone")]
pub mod zone;

use clap::Parser;
use dc_model::exit;
use dc_model::syntax::escape::escape_controls;
use std::error::Error;
use std::ffi::OsString;
use std::fmt;
use std::io::{self, Write};
use std::process::ExitCode;

#[derive(Debug)]
pub enum CliError {
    /// Writing to standard output failed. `?` turns a bare [`io::Error`] into this.
    Output(io::Error),
    /// Any other error, with a message for the user. The exit status is [`exit::DC_ERROR`].
    Other(Box<dyn Error + Send + Sync>),
    /// An error with this exit status and a one-line message.
    WithStatus(u8, String),
}

impl CliError {
    #[must_use]
    pub fn message(text: impl Into<String>) -> Self {
        Self::Other(text.into().into())
    }
}

impl<E: Error + Send + Sync + 'static> From<E> for CliError {
    fn from(error: E) -> Self {
        let error: Box<dyn Error + Send + Sync> = Box::new(error);
        error.downcast::<io::Error>().map_or_else(Self::Other, |error| Self::Output(*error))
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Output(error) => write!(f, "cannot write to standard output: {error}"),
            Self::Other(error) => write!(f, "{error}"),
            Self::WithStatus(_, line) => f.write_str(line),
        }
    }
}

/// Parses a command's arguments. A mistake, or a request for help, the version or completions, is answered here, and
/// the exit code is returned instead.
pub fn parse_args<C: Parser>(name: &str, args: impl IntoIterator<Item = OsString>) -> Result<C, ExitCode> {
    let args: Vec<_> = args.into_iter().collect();
    if let Some(status) = completion::answer(&args, C::command, |_| Vec::new()) {
        return Err(status.into());
    }
    C::try_parse_from(&args).map_err(|error| {
        finish_command(name, &mut io::sink(), usage::answer(&error, C::command(), &args).map(|()| exit::OK))
    })
}

/// Finishes a command: flushes `out`, reports the error if there is one, and returns the exit code.
pub fn finish_command(name: &str, out: &mut impl Write, ended: Result<u8, CliError>) -> ExitCode {
    let flushed = out.flush().map_err(CliError::Output);
    let failed = match ended.and_then(|status| flushed.map(|()| status)) {
        Ok(status) => return ExitCode::from(status),
        Err(failed) => failed,
    };
    let status = match &failed {
        // If the reader closed the pipe, the command ends without a message.
        CliError::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            return ExitCode::from(exit::BROKEN_PIPE);
        }
        CliError::Output(_) | CliError::Other(_) => exit::DC_ERROR,
        CliError::WithStatus(status, _) => *status,
    };
    // A configuration file can have several mistakes, one per line.
    failed.to_string().lines().for_each(|line| print_error_line(name, line));
    ExitCode::from(status)
}

/// Prints one line to standard error, prefixed with the command's name. A write error is ignored.
pub fn print_error_line(name: &str, line: &str) {
    let _ = writeln!(io::stderr(), "{name}: {}", escape_controls(line));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_errors_are_distinguished_from_other_errors() {
        let bare = || io::Error::from(io::ErrorKind::BrokenPipe);
        assert!(matches!(CliError::from(bare()), CliError::Output(_)));
        assert!(matches!(CliError::from("x".parse::<u8>().unwrap_err()), CliError::Other(_)));
        let status = |ended| format!("{:?}", finish_command("test", &mut Vec::new(), ended));
        assert_eq!(status(Err(CliError::Output(bare()))), format!("{:?}", ExitCode::from(exit::BROKEN_PIPE)));
        assert_eq!(status(Err(CliError::message("x"))), format!("{:?}", ExitCode::from(exit::DC_ERROR)));
        assert_eq!(status(Err(CliError::WithStatus(7, "x".to_owned()))), format!("{:?}", ExitCode::from(7)));
        assert_eq!(status(Ok(3)), format!("{:?}", ExitCode::from(3)));
    }
}
