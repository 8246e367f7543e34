//! The command line of dcsched: subcommands, exit statuses and error output.

mod backup;
mod check_config;
mod dump;
mod failover;
mod fsck;
mod import;
mod init;
mod mail;
mod private;
mod relay;
mod run;
mod simulate;
mod simulate_export;
mod state_paths;
mod token;
mod trust;
mod vouch;

use clap::{Parser, Subcommand};
use dc_cli::CliError;
use std::ffi::OsString;
use std::io::{self, BufWriter};
use std::path::PathBuf;
use std::process::ExitCode;

const PROGRAM_NAME: &str = "dcsched";

const EXAMPLES: &str = "Examples:
  dcsched init                         # once, for a new cluster
  dcsched import slurm.conf >dc.toml   # the settings of a Slurm site
  dcsched --check-config               # check dc.toml
  dcsched token                        # for a node that joins
  dcsched backup dc.tar                # while it runs
  dcsched run --config dc.toml         # the daemon
  dcsched relay --listen 0.0.0.0:7300  # on a gateway
  dcsched vouch                        # on a login node
  dcsched private end                  # end this allocation's daemons
  dcsched restore dc.tar               # into an empty state directory
  dcsched failover status              # the members, also without a leader
  dcsched failover forget head3        # it is gone for good
  dcsched failover off                 # go on with one scheduler
  dcsched fsck DIR                     # check a state directory
  dcsched dump --json DIR              # its journal, for a program
  dcsched simulate jobs.txt            # replay an export of sacct
  dcsched trust node n1 FINGERPRINT    # as dcd keygen has printed it
  dcsched untrust node n1              # revoke its key
  dcsched peers                        # the keys that count
  dcsched mail -s Test root <text      # try mail_server

Without a command it is the daemon. See dcsched(8), dc.toml(5) and dc-journal(5).";

#[derive(Parser, Debug)]
#[command(
    name = "dcsched",
    version,
    about = "The scheduler of a cluster: the daemon, its state directory, and its keys",
    after_help = EXAMPLES,
    args_conflicts_with_subcommands = true
)]
pub struct DcschedCli {
    /// Check this dc.toml or the default one, print the effective settings, and exit
    #[arg(long, value_name = "FILE", num_args = 0..=1)]
    check_config: Option<Option<PathBuf>>,
    #[command(subcommand)]
    command: Option<DcschedCommand>,
    #[command(flatten)]
    run: run::DaemonArgs,
}

#[derive(Subcommand, Debug)]
enum DcschedCommand {
    /// Run the daemon, as dcsched without a command does
    Run(run::DaemonArgs),
    /// Relay traffic between commands and nodes that they cannot reach, for streams.relay of dc.toml
    Relay(relay::RelayArgs),
    /// Vouch for the users of this host, a login node, so that they need no keys of their own making
    Vouch(vouch::VouchArgs),
    /// Start a scheduler and nodes for this Slurm allocation or for some hosts, as dcrun does by itself
    Private(private::PrivateArgs),
    /// Make a state directory, a key and a peers file, for a new cluster
    Init(init::InitArgs),
    /// Print a dc.toml for a Slurm site, and name the settings that are not carried over
    Import(import::ImportArgs),
    /// Write state, accounting database, keys and configuration to an archive; the scheduler may be running
    Backup(backup::BackupArgs),
    /// Make a state directory from a backup, or repair one that was copied back
    Restore(backup::restore::RestoreArgs),
    /// Show or remove the members of a fail-over, or turn it off
    Failover(failover::FailoverArgs),
    /// Read all of a state directory and say what is damaged; status 1 where something is
    Fsck(fsck::FsckArgs),
    /// Print the journal, one record a line
    Dump(dump::DumpArgs),
    /// Replay a workload in virtual time, and compare its waits with those of other schedulers
    Simulate(simulate::SimulateArgs),
    /// Trust a key: write its line into the peers file
    Trust(trust::TrustArgs),
    /// Revoke a key
    Untrust(trust::UntrustArgs),
    /// List whose keys are trusted
    Peers(trust::PeersArgs),
    /// Make a token with which a node or client joins the cluster
    Token(token::TokenArgs),
    /// Send standard input as a mail, through mail_server of dc.toml
    Mail(mail::MailArgs),
}

/// Parses the command line.
///
/// # Errors
/// Returns the exit status once the message has been printed.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<DcschedCli, ExitCode> {
    dc_cli::parse_args(PROGRAM_NAME, args)
}

/// Runs the subcommand and returns the program's exit status.
pub fn run(cli: DcschedCli) -> ExitCode {
    let mut out = BufWriter::new(io::stdout());
    let ended = match cli.command {
        _ if cli.check_config.is_some() => {
            check_config::run(cli.check_config.flatten().or(cli.run.config).as_deref(), &mut out)
        }
        None => run::run(cli.run),
        Some(DcschedCommand::Run(args)) => run::run(args),
        Some(DcschedCommand::Relay(args)) => relay::run(args),
        Some(DcschedCommand::Vouch(args)) => vouch::run(args),
        Some(DcschedCommand::Private(args)) => private::run(args, &mut out),
        Some(DcschedCommand::Init(args)) => init::run(&args, &mut out),
        Some(DcschedCommand::Import(args)) => import::run(&args, &mut out),
        Some(DcschedCommand::Backup(args)) => backup::run(&args, &mut out),
        Some(DcschedCommand::Restore(args)) => backup::restore::run(&args, &mut out),
        Some(DcschedCommand::Failover(args)) => failover::run(args, &mut out),
        Some(DcschedCommand::Fsck(args)) => fsck::run(&args, &mut out),
        Some(DcschedCommand::Dump(args)) => dump::run(&args, &mut out),
        Some(DcschedCommand::Simulate(args)) => simulate::run(&args, &mut out),
        Some(DcschedCommand::Trust(args)) => trust::trust_key(&args, &mut out),
        Some(DcschedCommand::Untrust(args)) => trust::untrust_key(&args, &mut out),
        Some(DcschedCommand::Peers(args)) => trust::print_peers(&args, &mut out),
        Some(DcschedCommand::Token(args)) => token::run(&args, &mut out),
        Some(DcschedCommand::Mail(args)) => mail::run(&args),
    };
    dc_cli::finish_command(PROGRAM_NAME, &mut out, ended)
}

/// Prints one line for the user to stderr.
fn print_notice(line: &str) {
    dc_cli::print_error_line(PROGRAM_NAME, line);
}
