//! `dcsched private`: the scheduler of a Slurm allocation or of a host file, which starts its own nodes.

use super::Failed;
use dc_model::exit;
use dc_net::private::door;
use dcsched::daemon::private::{self, Host, HostPlan};
use std::io::Write;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    what: Option<What>,
}

#[derive(clap::Subcommand, Debug)]
enum What {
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

pub fn run(args: Args, out: &mut dyn Write) -> Result<u8, Failed> {
    if !matches!(args.what, Some(What::Hosts { .. })) && !dc_cli::slurm::is_in_real_job() {
        return Err(Failed::own("not inside a Slurm allocation"));
    }
    super::run::log();
    match args.what {
        None => {
            let (_, ready) =
                door::enter().map_err(|why| Failed::own(format!("the daemons do not start: {why}")))?;
            let users = ready.socket.with_file_name(private::USERS);
            writeln!(out, "{}\n{}", ready.socket.display(), users.display())?;
            ready.notes.iter().try_for_each(|note| writeln!(out, "{note}"))?;
        }
        Some(What::End) => door::end(),
        Some(What::Keep) => private::keep().map_err(Failed::own)?,
        Some(What::Lend { prefix }) => private::lend(&prefix).map_err(Failed::own)?,
        Some(What::Hosts { needs, agent, min, hosts }) => {
            let host = |words: &[String]| match words {
                [name, slots, index] => {
                    Some(Host { name: name.clone(), slots: slots.parse().ok()?, index: index.parse().ok()? })
                }
                _ => None,
            };
            let hosts = hosts.chunks(3).map(host).collect::<Option<_>>();
            let hosts = hosts.ok_or_else(|| Failed::own("each host takes a name and two numbers"))?;
            if !private::serve_hosts(&HostPlan { agent, min, hosts, needs }).map_err(Failed::own)? {
                return Ok(1);
            }
        }
    }
    Ok(exit::OK)
}
