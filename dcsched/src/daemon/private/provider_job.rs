//! The batch job of a provider: runs a node on each of its hosts, for a scheduler elsewhere.

use super::{agent, allocation};
use dc_net::private::{NodeBootMessage, NodeBootReport};
use nix::sys::signal::SigSet;
use std::io::{self, Write};
use std::process::{Command, Stdio};

/// Reads the scheduler's message from standard input, and returns when the nodes PREFIX0, PREFIX1 ... have ended.
///
/// # Errors
/// Returns the reason if a node has failed.
pub fn run_provider_nodes(prefix: &str) -> Result<(), String> {
    // Survive SIGTERM until the nodes have removed their files.
    SigSet::all().thread_block().map_err(|errno| errno.to_string())?;
    let mut boot = NodeBootMessage::read(&mut io::stdin().lock()).map_err(|error| error.to_string())?;
    let Some(component) = allocation::read_slurm_job_components()?.into_iter().next() else { return Ok(()) };
    for (index, (identity, (host, _))) in boot.identities.iter_mut().zip(&component.nodes).enumerate() {
        identity.host.clone_from(host);
        identity.name = format!("{prefix}{index}");
    }
    boot.origin = component.node_launch_origin(true);
    // srun must be no descendant of the batch script: at SIGTERM it would kill the nodes.
    let srun = component.srun_command(false);
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "exec 3<&0; \"$@\" <&3 3<&- &", "sh"]).arg(srun.get_program()).args(srun.get_args());
    for (name, _) in srun.get_envs() {
        shell.env_remove(name);
    }
    let mut child = agent::spawn_with_signals_unblocked(shell.stdout(Stdio::null()))?;
    let mut input = child.stdin.take();
    let errors = child.stderr.take();
    let _ = child.wait();
    // If srun does not read its input, it prints the reason.
    let _ = input.as_mut().map(|input| input.write_all(boot.to_line().as_bytes()));
    let mut failure = None;
    for line in errors.into_iter().flat_map(agent::stderr_lines) {
        match NodeBootReport::parse(&line) {
            Some(report) => failure = failure.or(Some(format!("{}: {}", report.host, report.text))),
            None => dc_cli::print_error_line("dcsched", &line),
        }
    }
    match failure {
        Some(why) => Err(why),
        None => Ok(()),
    }
}
