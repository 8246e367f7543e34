//! The command line of dcspool: subcommands, exit statuses and error messages.

mod dump;
mod holdings;
mod indices;
mod ls;
mod place;
mod progress;
mod restore;
mod result;
mod save;
mod states;
mod verify;

use clap::{Parser, Subcommand};
use dc_cli::Failed;
use std::ffi::OsString;
use std::io::{self, BufWriter};
use std::process::ExitCode;

/// The program's name in its messages.
const NAME: &str = "dcspool";

#[derive(Parser, Debug)]
#[command(
    name = "dcspool",
    version,
    about = "Save and restore checkpoints and results of a kernel, and look into a job's directory",
    after_help = "See dcspool(1) and dc-spool(5)."
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Write a checkpoint of this subtask from standard input
    Save(save::Args),
    /// Write the checkpoint to resume from to standard output; status 1 where there is none
    Restore(restore::Args),
    /// Say how many cells are done
    Progress(progress::Args),
    /// Print the place of each of this subtask's cells in the domain, from 0
    Indices,
    /// Commit this subtask's result from standard input
    Result(result::Args),
    /// List what a job's directory holds
    Ls(ls::Args),
    /// Read all of a job's directory and say what is damaged
    Verify(verify::Args),
    /// Print a job's journal, one record a line
    Dump(dump::Args),
}

/// A subcommand's exit status, or its error.
type Ended = Result<u8, Failed>;

/// Parses the arguments.
///
/// # Errors
/// The exit status; the message is printed already.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Cli, ExitCode> {
    dc_cli::parse(NAME, args)
}

/// Runs the subcommand and returns the program's exit status.
pub fn run(cli: Cli) -> ExitCode {
    let mut out = BufWriter::new(io::stdout());
    let ended = match cli.command {
        Command::Save(args) => save::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::Progress(args) => progress::run(&args),
        Command::Indices => indices::run(&mut out),
        Command::Result(args) => result::run(&args),
        Command::Ls(args) => ls::run(&args, &mut out),
        Command::Verify(args) => verify::run(&args, &mut out),
        Command::Dump(args) => dump::run(&args, &mut out),
    };
    dc_cli::end(NAME, &mut out, ended)
}

/// Prints a message to standard error.
fn say(line: &str) {
    dc_cli::say(NAME, line);
}
