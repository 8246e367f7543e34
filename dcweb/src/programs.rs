//! Runs dc's other programs, without a shell: dcbatch to submit, dcrun to rerun, and dcsched to make join tokens.

use crate::cluster::WebSchedulerClient;
use crate::error::{HttpError, Result};
use axum::http::StatusCode;
use dc_config::ServiceEndpoint;
use dc_model::exit;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Deserialize;
use std::io::{ErrorKind, Write};
use std::process::{Command, Stdio};
use std::time::Duration;
use utoipa::ToSchema;

const PROGRAM_TIMEOUT: Duration = Duration::from_secs(70);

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

fn sibling_program(name: &str) -> Result<Command> {
    Ok(Command::new(std::env::current_exe().map_err(HttpError::internal)?.with_file_name(name)))
}

/// Submits a script through dcbatch, and returns the job's number and dcbatch's warnings. If the idempotency key `once` was used before,
/// returns the earlier job's number.
pub fn submit_script(
    cluster: &WebSchedulerClient,
    submission: Submission,
    once: Option<&str>,
) -> Result<(u64, Vec<String>)> {
    let Submission { script, options, arguments, directory } = submission;
    // With these options dcbatch would not print a new job's number, or only when the job has ended.
    const FORBIDDEN_OPTIONS: [&str; 9] =
        ["--", "-W", "--wait", "--test-only", "-h", "--help", "-V", "--version", "--sched"];
    if let Some(option) =
        options.iter().find(|word| FORBIDDEN_OPTIONS.contains(&word.split('=').next().unwrap_or_default()))
    {
        return Err(HttpError::bad_request(format!(
            "the option {} cannot be used here",
            option.escape_debug()
        )));
    }
    // dcbatch takes abbreviations of `--wrap`.
    if !script.trim().is_empty() && options.iter().any(|word| word.starts_with("--wr")) {
        return Err(HttpError::bad_request(
            "--wrap would take the place of the script: leave one of them out",
        ));
    }
    let mut command = sibling_program("dcbatch")?;
    if let Some(directory) = directory {
        if !directory.starts_with('/') || !std::path::Path::new(&directory).is_dir() {
            return Err(HttpError::bad_request(format!(
                "{} is not the absolute path of a directory",
                directory.escape_debug()
            )));
        }
        command.current_dir(&directory).env("PWD", directory);
    }
    if cluster.target.is_explicit {
        command.arg(format!("--sched={}", cluster.target.display_address()));
    }
    command.arg("--parsable").args(once.map(|key| format!("--once={key}"))).args(options);
    if !arguments.is_empty() {
        command.args(["--", "/dev/stdin"]).args(arguments);
    }
    // Connect first, so that an unreachable scheduler is not reported as a bad request.
    cluster.connect()?.close();
    let (printed, messages) = run_program(command, script)?;
    let id = printed
        .trim()
        .parse()
        .map_err(|_| HttpError::refused("dcbatch printed no job number: check the options"))?;
    Ok((id, messages.lines().map(|line| line.strip_prefix("dcbatch: ").unwrap_or(line).to_owned()).collect()))
}

/// Whether a job has ended, and was started by a command of this user.
pub fn can_rerun(job: &crate::rows::Job) -> bool {
    let has_ended = job.fields.status.is_some() || job.fields.state == "interrupted";
    has_ended && job.fields.uid == nix::unistd::getuid().as_raw() && !job.interactive && job.parent.is_none()
}

fn without_command_name(messages: &str) -> String {
    let lines = messages.lines().map(|line| line.strip_prefix("dcrun: ").unwrap_or(line));
    Vec::from_iter(lines).join(". ")
}

/// Submits the rerun of a scheduler's job, and returns what dcrun has said.
pub fn rerun_at_scheduler(cluster: &WebSchedulerClient, id: u64) -> Result<String> {
    let mut command = sibling_program("dcrun")?;
    if cluster.target.is_explicit {
        command.arg(format!("--sched={}", cluster.target.display_address()));
    }
    command.args(["--detach", "--rerun", &id.to_string()]);
    let (printed, messages) = run_program(command, String::new())?;
    Ok(without_command_name(&(messages + &printed)))
}

/// Starts the rerun of a job on this machine, with its output in a file in `directory`. It outlives dcweb.
pub fn rerun_locally(uuid: &str, directory: &str) -> Result<String> {
    const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
    let path = format!("{directory}/dc-rerun-{}.out", crate::now_unix_ms());
    let unwritable = |error| HttpError::refused(format!("cannot write {path}: {error}"));
    let output = std::fs::File::create_new(&path).map_err(unwritable)?;
    let mut command = sibling_program("dcrun")?;
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    command.args(["--rerun", uuid]).stdin(Stdio::null());
    command.stderr(output.try_clone().map_err(unwritable)?).stdout(output);
    let mut child = command.spawn().map_err(HttpError::internal)?;
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait()));
    let status = receiver.recv_timeout(REFUSAL_TIMEOUT).ok().and_then(|ended| ended.ok()?.code());
    let mut first_line = String::new();
    if let Ok(file) = std::fs::File::open(&path) {
        let _ = std::io::BufRead::read_line(&mut std::io::BufReader::new(file), &mut first_line);
    }
    let message = format!("{}; the output is in {path}", without_command_name(&first_line));
    let is_refused = [exit::DC_ERROR, exit::ALREADY_RUNNING].iter().any(|own| status == Some((*own).into()));
    if is_refused { Err(HttpError::refused(message)) } else { Ok(message) }
}

/// Creates a join token, and returns the `dcd join` command with which a node joins the cluster.
pub fn join_command(cluster: &WebSchedulerClient) -> Result<String> {
    let connection = cluster.connect()?;
    if !connection.is_local() || !cluster.is_operator() {
        return Err(HttpError::forbidden(
            "only the cluster's operator makes join tokens, on the scheduler's host",
        ));
    }
    let mut command = sibling_program("dcsched")?;
    command.arg("token");
    // A scheduler that dc.toml does not name has its socket in its state directory.
    let mut configured =
        dc_config::load_without_policy(&dc_config::UserDirs::from_environment()).ok().map(|it| it.scheduler);
    if let (true, Some(ServiceEndpoint::Unix(socket))) =
        (cluster.target.is_explicit, cluster.target.addresses.first())
        && configured.as_ref().is_none_or(|it| it.socket != *socket)
    {
        command.arg("--state").args(socket.parent());
        configured = None;
    }
    let address = match configured.map(|it| it.addresses) {
        Some(places) if places.iter().all(|place| place.tcp().is_some()) => {
            dc_config::format_endpoints(&places)
        }
        _ => "HOST:PORT".to_owned(),
    };
    Ok(format!("echo {} | dcd join - --scheduler {address}", run_program(command, String::new())?.0.trim()))
}

/// Runs a program and returns its standard output and error. On failure, the error carries the program's own message.
fn run_program(mut command: Command, input: String) -> Result<(String, String)> {
    let name = command.get_program().to_string_lossy().into_owned();
    command.stdin(if input.is_empty() { Stdio::null() } else { Stdio::piped() });
    let spawned = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::ArgumentListTooLong => {
            HttpError::bad_request(format!("invalid arguments: {error}"))
        }
        _ => HttpError::internal(format!("cannot run {name}: {error}; install it beside dcweb")),
    })?;
    let (pid, stdin) = (Pid::from_raw(child.id().cast_signed()), child.stdin.take());
    let (sender, receiver) = std::sync::mpsc::channel();
    let ended = std::thread::scope(|scope| {
        scope.spawn(|| stdin.map(|mut stdin| stdin.write_all(input.as_bytes())));
        scope.spawn(move || sender.send(child.wait_with_output()));
        receiver.recv_timeout(PROGRAM_TIMEOUT).inspect_err(|_| _ = kill(pid, Signal::SIGKILL))
    });
    let late =
        "no answer in time: a job may have been submitted; repeat the request with the same Idempotency-Key";
    let output = ended
        .map_err(|_| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, late))?
        .map_err(HttpError::internal)?;
    if !output.status.success() {
        return Err(HttpError::refused(
            String::from_utf8_lossy(&output.stderr).lines().collect::<Vec<_>>().join("; "),
        ));
    }
    Ok([output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).into())
}
