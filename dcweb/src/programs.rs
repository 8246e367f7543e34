//! Runs dc's other programs, without a shell: dcbatch to submit, and dcsched to make join tokens.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use axum::http::StatusCode;
use dc_config::Place;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Deserialize;
use std::io::{ErrorKind, Write};
use std::process::{Command, Stdio};
use std::time::Duration;
use utoipa::ToSchema;

const TIME_MAX: Duration = Duration::from_secs(70);

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Submission {
    /// The text of a batch script.
    #[schema(example = "#!/bin/sh\nhostname\n")]
    script: String,
    /// Options of dcbatch, one word each.
    #[serde(default)]
    #[schema(example = json!(["--time=5"]))]
    options: Vec<String>,
    /// Arguments of the script.
    #[serde(default)]
    arguments: Vec<String>,
    /// The absolute path of its working directory; default: dcweb's.
    directory: Option<String>,
}

fn beside(name: &str) -> Result<Command> {
    Ok(Command::new(std::env::current_exe().map_err(Error::internal)?.with_file_name(name)))
}

/// Submits a script through dcbatch, and returns the job's number. With a repeated `once` key, that is the earlier
/// job's.
pub fn submit(cluster: &Cluster, submission: Submission, once: Option<&str>) -> Result<u64> {
    let Submission { script, options, arguments, directory } = submission;
    // With these options dcbatch would not print a new job's number, or only when the job has ended.
    const UNFIT: [&str; 9] =
        ["--", "-W", "--wait", "--test-only", "-h", "--help", "-V", "--version", "--sched"];
    if let Some(option) =
        options.iter().find(|word| UNFIT.contains(&word.split('=').next().unwrap_or_default()))
    {
        return Err(Error::bad(format!("the option {} cannot be used here", option.escape_debug())));
    }
    let mut command = beside("dcbatch")?;
    if let Some(directory) = directory {
        if !directory.starts_with('/') || !std::path::Path::new(&directory).is_dir() {
            return Err(Error::bad(format!(
                "{} is not the absolute path of a directory",
                directory.escape_debug()
            )));
        }
        command.current_dir(&directory).env("PWD", directory);
    }
    if cluster.target.is_named {
        command.arg(format!("--sched={}", cluster.target.shown()));
    }
    command.arg("--parsable").args(once.map(|key| format!("--once={key}"))).args(options);
    if !arguments.is_empty() {
        command.args(["--", "/dev/stdin"]).args(arguments);
    }
    // Connect first, so that an unreachable scheduler is not reported as a bad request.
    cluster.dial()?.close();
    let printed = run(command, script)?;
    printed.trim().parse().map_err(|_| Error::refused("dcbatch printed no job number: check the options"))
}

/// Returns the command with which a node joins the cluster.
pub fn join_command(cluster: &Cluster) -> Result<String> {
    let connection = cluster.dial()?;
    if !connection.is_local() || !cluster.is_operator() {
        return Err(Error::forbidden(
            "only the cluster's operator makes join tokens, on the scheduler's host",
        ));
    }
    let mut command = beside("dcsched")?;
    command.arg("token");
    // A scheduler that dc.toml does not name has its socket in its state directory.
    let mut configured =
        dc_config::load(&dc_config::Surroundings::of_environment()).ok().map(|it| it.scheduler);
    if let (true, Some(Place::Unix(socket))) = (cluster.target.is_named, cluster.target.places.first())
        && configured.as_ref().is_none_or(|it| it.socket != *socket)
    {
        command.arg("--state").args(socket.parent());
        configured = None;
    }
    let address = match configured.map(|it| it.addresses) {
        Some(places) if places.iter().all(|place| place.tcp().is_some()) => dc_config::joined(&places),
        _ => "HOST:PORT".to_owned(),
    };
    Ok(format!("dcd join {} --scheduler {address}", run(command, String::new())?.trim()))
}

/// Runs a program and returns its standard output. On failure, the error carries the program's own message.
fn run(mut command: Command, input: String) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::ArgumentListTooLong => {
            Error::bad(format!("invalid arguments: {error}"))
        }
        _ => Error::internal(format!("cannot run {name}: {error}; install it beside dcweb")),
    })?;
    let (pid, stdin) = (Pid::from_raw(child.id().cast_signed()), child.stdin.take());
    let (sender, receiver) = std::sync::mpsc::channel();
    let ended = std::thread::scope(|scope| {
        scope.spawn(|| stdin.map(|mut stdin| stdin.write_all(input.as_bytes())));
        scope.spawn(move || sender.send(child.wait_with_output()));
        receiver.recv_timeout(TIME_MAX).inspect_err(|_| _ = kill(pid, Signal::SIGKILL))
    });
    let late =
        "no answer in time: a job may have been submitted; repeat the request with the same Idempotency-Key";
    let output =
        ended.map_err(|_| Error::new(StatusCode::SERVICE_UNAVAILABLE, late))?.map_err(Error::internal)?;
    if !output.status.success() {
        return Err(Error::refused(
            String::from_utf8_lossy(&output.stderr).lines().collect::<Vec<_>>().join("; "),
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
