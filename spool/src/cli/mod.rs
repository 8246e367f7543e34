//! The command line of dcspool: subcommands, exit statuses and error messages.

mod dump;
mod indices;
mod inspected;
mod inventory;
mod ls;
mod progress;
mod restore;
mod result;
mod save;
mod states;
mod verify;

use clap::{Parser, Subcommand};
use dc_cli::CliError;
use std::ffi::OsString;
use std::io::{self, BufWriter};
use std::process::ExitCode;

/// The program's name in its messages.
const PROGRAM_NAME: &str = "dcspool";

const EXAMPLES: &str = "Examples:
  dcspool save --step 10 <state  # in a kernel: write a checkpoint
  dcspool restore >state         # read the newest one back
  dcspool result <answer         # commit the subtask's result
  dcspool ls DIR                 # where the job in DIR stands
  dcspool progress 500           # 500 cells are done
  dcspool indices                # the cells of this subtask
  dcspool verify DIR             # check every file
  dcspool dump --json DIR        # the journal, for a program

See dcspool(1) and dc-spool(5).";

#[derive(Parser, Debug)]
#[command(
    name = "dcspool",
    version,
    about = "Save and restore checkpoints and results of a kernel, and look into a job's directory",
    after_help = EXAMPLES
)]
pub struct DcspoolCli {
    #[command(subcommand)]
    command: DcspoolCommand,
}

#[derive(Subcommand, Debug)]
enum DcspoolCommand {
    /// Write a checkpoint of this subtask from standard input
    Save(save::SpoolSaveArgs),
    /// Write the checkpoint to resume from to standard output; status 1 where there is none
    Restore(restore::SpoolRestoreArgs),
    /// Say how many cells are done
    Progress(progress::SpoolProgressArgs),
    /// Print the place of each of this subtask's cells in the domain, from 0
    Indices {
        /// Print the cells in the halo of a part of a mesh instead
        #[arg(long)]
        halo: bool,
    },
    /// Commit this subtask's result from standard input
    Result(result::SpoolResultArgs),
    /// List what a job's directory holds
    Ls(ls::SpoolLsArgs),
    /// Read all of a job's directory and say what is damaged
    Verify(verify::SpoolVerifyArgs),
    /// Print a job's journal, one record a line
    Dump(dump::SpoolDumpArgs),
}

/// A subcommand's exit status, or its error.
type SubcommandResult = Result<u8, CliError>;

/// Parses dcspool's command line.
///
/// # Errors
/// The exit status; the message is printed already.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<DcspoolCli, ExitCode> {
    dc_cli::parse_args(PROGRAM_NAME, args)
}

/// Runs the subcommand and returns the program's exit status.
pub fn run(cli: DcspoolCli) -> ExitCode {
    let mut out = BufWriter::new(io::stdout());
    let ended = match cli.command {
        DcspoolCommand::Save(args) => save::run(&args),
        DcspoolCommand::Restore(args) => restore::run(&args),
        DcspoolCommand::Progress(args) => progress::run(&args),
        DcspoolCommand::Indices { halo } => indices::run(halo, &mut out),
        DcspoolCommand::Result(args) => result::run(&args),
        DcspoolCommand::Ls(args) => ls::run(&args, &mut out),
        DcspoolCommand::Verify(args) => verify::run(&args, &mut out),
        DcspoolCommand::Dump(args) => dump::run(&args, &mut out),
    };
    dc_cli::finish_command(PROGRAM_NAME, &mut out, ended)
}

/// Prints a message to standard error.
fn print_message(line: &str) {
    dc_cli::print_error_line(PROGRAM_NAME, line);
}
