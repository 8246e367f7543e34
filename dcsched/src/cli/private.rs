//! `dcsched private`: the scheduler of a Slurm allocation or of a host file, which starts its own nodes.

use super::CliError;
use dc_model::exit;
use dc_net::private::discovery;
use dcsched::daemon::private::{self, HostClusterPlan, HostFileEntry};
use std::io::Write;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct PrivateArgs {
    #[command(subcommand)]
    what: Option<PrivateCommand>,
}

#[derive(clap::Subcommand, Debug)]
enum PrivateCommand {
    /// End the daemons of this Slurm allocation
    End,
    /// Become the scheduler of this Slurm allocation, in the background
    Keep,
    /// Run a provider's nodes PREFIX0, PREFIX1 ... in this Slurm job, for the scheduler on standard input
    Lend { prefix: String },
    /// Run a scheduler, and a node on each host, until standard input ends
    Hosts {
        /// A directory or a program that each host must have
        #[arg(long, value_name = "PATH")]
        needs: Vec<PathBuf>,
        /// What runs a command on a host: AGENT HOST COMMAND...
        agent: String,
        /// How many hosts must be there
        min: usize,
        /// For each host its name, the most cores to use, and its number for pbsdsh -n
        #[arg(required = true, value_name = "HOST SLOTS INDEX")]
        hosts: Vec<String>,
    },
}

pub fn run(args: PrivateArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    if !matches!(args.what, Some(PrivateCommand::Hosts { .. })) && !dc_cli::slurm::is_in_real_slurm_job() {
        return Err(CliError::message("not inside a Slurm allocation"));
    }
    dc_config::log::init_logging();
    match args.what {
        None => {
            let (_, ready) = discovery::connect_or_start_scheduler()
                .map_err(|why| CliError::message(format!("the daemons do not start: {why}")))?;
            let users = ready.socket.with_file_name(private::USERS_LOCK_FILE);
            writeln!(out, "{}\n{}", ready.socket.display(), users.display())?;
            ready.warnings.iter().try_for_each(|note| writeln!(out, "{note}"))?;
        }
        Some(PrivateCommand::End) => discovery::stop_scheduler(),
        Some(PrivateCommand::Keep) => private::run_allocation_scheduler().map_err(CliError::message)?,
        Some(PrivateCommand::Lend { prefix }) => {
            private::run_provider_nodes(&prefix).map_err(CliError::message)?
        }
        Some(PrivateCommand::Hosts { needs: required_paths, agent, min: hosts_min, hosts }) => {
            let host = |words: &[String]| match words {
                [name, slots, index] => Some(HostFileEntry {
                    name: name.clone(),
                    slots: slots.parse().ok()?,
                    index: index.parse().ok()?,
                }),
                _ => None,
            };
            let hosts = hosts.chunks(3).map(host).collect::<Option<_>>();
            let hosts = hosts.ok_or_else(|| CliError::message("each host takes a name and two numbers"))?;
            if !private::serve_hosts(&HostClusterPlan { agent, hosts_min, hosts, required_paths })
                .map_err(CliError::message)?
            {
                return Ok(1);
            }
        }
    }
    Ok(exit::OK)
}
