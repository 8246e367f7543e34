//! The batch job of a provider: runs a node on each of its hosts, for a scheduler elsewhere.

use super::{agent, allocation};
use dc_net::private::{Boot, Report};
use nix::sys::signal::SigSet;
use std::io::{self, Write};
use std::process::{Command, Stdio};

/// Reads the scheduler's message from standard input, and returns when the nodes PREFIX0, PREFIX1 ... have ended.
///
/// # Errors
/// Why a node has failed.
pub fn lend(prefix: &str) -> Result<(), String> {
    // Survive SIGTERM until the nodes have removed their files.
    SigSet::all().thread_block().map_err(|errno| errno.to_string())?;
    let mut boot = Boot::read(&mut io::stdin().lock())?;
    let Some(component) = allocation::components()?.into_iter().next() else { return Ok(()) };
    for (index, (seat, (host, _))) in boot.seats.iter_mut().zip(&component.nodes).enumerate() {
        (seat.host, seat.name) = (host.clone(), format!("{prefix}{index}"));
    }
    boot.origin = component.origin(true);
    // srun must be no descendant of the batch script: at SIGTERM it would kill the nodes.
    let (srun, mut shell) = (component.srun(false), Command::new("/bin/sh"));
    shell.args(["-c", "exec 3<&0; \"$@\" <&3 3<&- &", "sh"]).arg(srun.get_program()).args(srun.get_args());
    for (name, _) in srun.get_envs() {
        shell.env_remove(name);
    }
    let mut child = agent::spawn(shell.stdout(Stdio::null()))?;
    let (mut input, errors) = (child.stdin.take(), child.stderr.take());
    let _ = child.wait();
    // If srun does not read its input, it prints the reason.
    let _ = input.as_mut().map(|input| input.write_all(boot.line().as_bytes()));
    let mut failure = None;
    for line in errors.into_iter().flat_map(agent::lines) {
        match Report::parse(&line) {
            Some(report) => failure = failure.or(Some(format!("{}: {}", report.host, report.text))),
            None => dc_cli::say("dcsched", &line),
        }
    }
    failure.map_or(Ok(()), Err)
}
