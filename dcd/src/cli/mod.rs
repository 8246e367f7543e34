//! dcd's command line: commands, exit statuses and error messages.

mod adopt;
mod check_config;
mod doctor;
mod ephemeral;
mod join;
mod keygen;
mod log;
mod member;
mod node;
mod run;
mod topology;

use clap::{Parser, Subcommand};
use dc_cli::Failed;
use std::ffi::OsString;
use std::io::{self, BufWriter};
use std::path::PathBuf;
use std::process::ExitCode;

/// The program's name in messages.
const NAME: &str = "dcd";

#[derive(Parser, Debug)]
#[command(
    name = "dcd",
    version,
    about = "A node of the cluster: runs what the scheduler says, and watches over it",
    after_help = "Without a command: run. See dcd(8) and dc.toml(5).",
    args_conflicts_with_subcommands = true
)]
pub struct Cli {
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
    command: Option<Command>,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Serve as this node, until SIGTERM; what dcd does without a command
    Run(run::Args),
    /// Make this node's key, and print its fingerprint
    Keygen(keygen::Args),
    /// Join a cluster by a token
    Join(join::Args),
    /// Check this host's setup, and suggest fixes
    Doctor(doctor::Args),
    /// Run a command that becomes the parent of the orphans among its descendants
    Adopt(adopt::Args),
    /// Serve as a node of a private cluster, until standard input ends; dcsched starts this
    Ephemeral(ephemeral::Args),
}

/// Parses the arguments, or returns the exit status.
///
/// # Errors
/// The exit status; all messages were already printed.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Cli, ExitCode> {
    dc_cli::parse(NAME, args)
}

/// Runs the command and returns the exit status. Call it while there is only one thread.
pub fn run(cli: Cli) -> ExitCode {
    let mut out = BufWriter::new(io::stdout());
    let ended = match cli.command {
        Some(Command::Run(args)) => run::run(&args.node),
        Some(Command::Keygen(args)) => keygen::run(&args, &mut out),
        Some(Command::Join(args)) => join::run(&args, &mut out),
        Some(Command::Doctor(args)) => doctor::run(&args, &mut out),
        Some(Command::Adopt(args)) => adopt::run(&args),
        Some(Command::Ephemeral(args)) => ephemeral::run(&args),
        None if cli.print_topology => topology::run(&cli.node, cli.topology.as_deref(), cli.json, &mut out),
        None => match cli.check_config {
            Some(named) => check_config::run(&cli.node, named, &mut out),
            None => run::run(&cli.node),
        },
    };
    dc_cli::end(NAME, &mut out, ended)
}

/// Prints a line to standard error.
fn say(line: &str) {
    dc_cli::say(NAME, line);
}
