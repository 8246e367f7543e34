//! dcd's command line: commands, exit statuses and error messages.

mod adopt;
mod check_config;
mod doctor;
mod ephemeral;
mod hook;
mod join;
mod keygen;
mod member;
mod node;
mod run;
mod topology;

use clap::{Parser, Subcommand};
use dc_cli::CliError;
use std::ffi::OsString;
use std::io::{self, BufWriter};
use std::path::PathBuf;
use std::process::ExitCode;

/// The program's name, as it appears in error messages.
const PROGRAM_NAME: &str = "dcd";

const EXAMPLES: &str = "Examples:
  echo TOKEN | dcd join -    # once; dcsched token makes one
  dcd doctor                 # check this host
  dcd run --name n1          # serve as the node n1
  dcd --print-topology       # draw its cores
  dcd keygen --client        # a user's key, to be trusted
  dcd adopt ./daemon         # keep its orphans as children
  dcd ephemeral --from FILE  # as dcsched starts it

Without a command: run. See dcd(8) and dc.toml(5).";

#[derive(Parser, Debug)]
#[command(
    name = "dcd",
    version,
    about = "A node of the cluster: runs what the scheduler says, and watches over it",
    after_help = EXAMPLES,
    args_conflicts_with_subcommands = true
)]
pub struct DcdCli {
    #[command(flatten)]
    node: node::NodeArgs,
    /// Check this dc.toml or the default one, print this node's settings, and exit
    #[arg(long, value_name = "FILE", num_args = 0..=1, conflicts_with = "config")]
    check_config: Option<Option<PathBuf>>,
    /// Draw this host's packages, NUMA domains, caches and cores, and do nothing else
    #[arg(long, conflicts_with = "check_config")]
    print_topology: bool,
    /// A machine to draw instead of this one: synthetic: and hwloc's description of it
    #[arg(long, value_name = "TOPOLOGY", requires = "print_topology")]
    topology: Option<String>,
    /// Print the topology as JSON
    #[arg(long, requires = "print_topology")]
    json: bool,
    #[command(subcommand)]
    command: Option<DcdCommand>,
}

#[derive(Subcommand, Debug)]
enum DcdCommand {
    /// Serve as this node, until SIGTERM; what dcd does without a command
    Run(run::DcdRunArgs),
    /// Make this node's key, and print its fingerprint
    Keygen(keygen::DcdKeygenArgs),
    /// Join a cluster by a token
    Join(join::DcdJoinArgs),
    /// Check this host's setup, and suggest fixes
    Doctor(doctor::DcdDoctorArgs),
    /// Run a command that becomes the parent of the orphans among its descendants
    Adopt(adopt::DcdAdoptArgs),
    /// Serve as a node of a private cluster, until standard input ends; dcsched starts this
    Ephemeral(ephemeral::DcdEphemeralArgs),
    #[command(hide = true)]
    Hook(hook::DcdHookArgs),
}

/// Parses dcd's command line, or returns the status to exit with.
///
/// # Errors
/// The exit status; all messages were already printed.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<DcdCli, ExitCode> {
    dc_cli::parse_args(PROGRAM_NAME, args)
}

/// Runs the chosen dcd subcommand and returns the exit status. Call it while the process has only one thread.
pub fn run(cli: DcdCli) -> ExitCode {
    let mut out = BufWriter::new(io::stdout());
    let ended = match cli.command {
        Some(DcdCommand::Run(args)) => run::run(&args.node),
        Some(DcdCommand::Keygen(args)) => keygen::run(&args, &mut out),
        Some(DcdCommand::Join(args)) => join::run(&args, &mut out),
        Some(DcdCommand::Doctor(args)) => doctor::run(&args, &mut out),
        Some(DcdCommand::Adopt(args)) => adopt::run(&args),
        Some(DcdCommand::Ephemeral(args)) => ephemeral::run(&args),
        Some(DcdCommand::Hook(args)) => Ok(hook::run(args)),
        None if cli.print_topology => topology::run(&cli.node, cli.topology.as_deref(), cli.json, &mut out),
        None => match cli.check_config {
            Some(named) => check_config::run(&cli.node, named, &mut out),
            None => run::run(&cli.node),
        },
    };
    dc_cli::finish_command(PROGRAM_NAME, &mut out, ended)
}

/// Prints a line to standard error.
fn print_message(line: &str) {
    dc_cli::print_error_line(PROGRAM_NAME, line);
}
