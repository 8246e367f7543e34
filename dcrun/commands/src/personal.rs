//! `dcctl personal`: a scheduler and one node for this user on this machine, without root.

use super::{CliError, CommandPrinter, SchedulerArgs};
use clap::{Args, ValueEnum};
use dc_client::{PersonalQueue, SchedulerConnection};
use dc_config::UserDirs;
use dc_model::cluster::NodeState;
use dc_model::syntax::shell::quoted;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const CONFIG: &str = r#"# The settings of a personal queue; see dc.toml(5). dcctl reload reads them again.
[cluster]
name = "personal"

[scheduler]
state = "scheduler"
socket = "socket"

[node]
state = "node"

[[queues]]
name = "personal"
"#;

#[derive(Args, Debug)]
pub(crate) struct PersonalArgs {
    #[arg(value_name = "start|stop", hide_possible_values = true)]
    action: Action,
    /// Stop although jobs run; they are killed, and run again after the next start
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Action {
    Start,
    Stop,
}

fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> CliError {
    move |error| CliError::message(format!("cannot use {}: {error}", quoted(path)))
}

pub(crate) fn run(args: &PersonalArgs, printer: &mut CommandPrinter<'_>) -> Result<(), CliError> {
    let Some(queue) = PersonalQueue::of_user(&UserDirs::from_environment()) else {
        return Err(CliError::message("a personal queue needs a home directory: set HOME or XDG_STATE_HOME"));
    };
    let directory = queue.directory();
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(file_error(directory))?;
    let lock_file = File::create(directory.join("lock")).map_err(file_error(directory))?;
    let _lock = Flock::lock(lock_file, FlockArg::LockExclusive)
        .map_err(|(_, errno)| file_error(directory)(errno.into()))?;
    match args.action {
        Action::Start => start(&queue, printer),
        Action::Stop => stop(&queue, args.force, printer),
    }
}

fn connect(queue: &PersonalQueue) -> Result<SchedulerConnection, CliError> {
    SchedulerArgs { sched: Some(queue.socket().to_string_lossy().into_owned()), ..SchedulerArgs::default() }
        .connect()
}

/// The cores of the queue's node, once that is up.
fn registered_cores(queue: &PersonalQueue) -> Option<u32> {
    let nodes = connect(queue).ok()?.all_nodes(&()).ok()?;
    let node = nodes.iter().find(|node| node.enforced.is_some() && node.state != NodeState::Lost)?;
    Some(node.cores)
}

fn start(queue: &PersonalQueue, printer: &mut CommandPrinter<'_>) -> Result<(), CliError> {
    let config = queue.config_file();
    if !config.exists() {
        let mut file = dc_sys::files::AtomicFile::for_target(&config)?;
        file.append(CONFIG.as_bytes())?;
        file.commit_target()?;
    }
    // The daemons would keep the caller's pipes open and its locks held for as long as they run.
    dc_host::process::syscalls::close_fds_on_exec_from(3).map_err(file_error(Path::new("/proc/self/fd")))?;
    let was_running = queue.is_running();
    let launcher = lasting_launcher(printer)?;
    start_daemon(queue, "dcsched", launcher, || connect(queue).is_ok())?;
    if let Err(error) = start_daemon(queue, "dcd", launcher, || registered_cores(queue).is_some()) {
        if !was_running {
            stop_daemon(queue, "dcsched", Signal::SIGTERM)?;
        }
        return Err(error);
    }
    let cores =
        dc_model::format::count_with_noun(registered_cores(queue).unwrap_or(0).into(), "core", "cores");
    printer.print_line(&format!("your queue runs, with {cores}; dcctl personal stop ends it"))?;
    if !matches!(SchedulerArgs::default().scheduler_target(), Ok(target) if target.is_personal) {
        let socket = quoted(&queue.socket());
        printer.print_line(&format!(
            "another scheduler is named here; for this one: export DC_SCHED={socket}"
        ))?;
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    if let Ok(slurm) = sibling("../libexec/dc/slurm")?.canonicalize()
        && !std::env::split_paths(&path).any(|directory| directory == slurm)
    {
        printer.print_line(&format!(
            "for sbatch and Slurm's other commands: export PATH={}:\"$PATH\"",
            quoted(&slurm)
        ))?;
    }
    Ok(())
}

fn sibling(name: &str) -> Result<PathBuf, CliError> {
    Ok(std::env::current_exe().map_err(file_error(Path::new("/proc/self/exe")))?.with_file_name(name))
}

/// The output of a command that has succeeded.
fn output_of(line: &str) -> Option<String> {
    let mut words = line.split(' ');
    let output = Command::new(words.next()?).args(words).stdin(Stdio::null()).output().ok()?;
    if output.status.success() { String::from_utf8(output.stdout).ok() } else { None }
}

/// The words before a daemon's command by which it outlives the logout. A new session is enough, unless systemd ends
/// all processes of this login.
fn lasting_launcher(printer: &mut CommandPrinter<'_>) -> Result<&'static str, CliError> {
    const IN_OWN_SCOPE: &str = "setsid systemd-run --user --scope --quiet";
    const ASK_LOGIND: &str = "busctl get-property org.freedesktop.login1 /org/freedesktop/login1 \
        org.freedesktop.login1.Manager KillUserProcesses";
    let group = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let ends_with_login = group.contains("/user@")
        || group.contains("/session-") && output_of(ASK_LOGIND).unwrap_or_default().contains("true");
    if !ends_with_login {
        return Ok("setsid");
    }
    if output_of(&format!("{IN_OWN_SCOPE} true")).is_none() {
        printer.print_error("systemd ends the queue at your logout, since systemd-run --user fails here")?;
        return Ok("setsid");
    }
    match output_of("loginctl --no-ask-password enable-linger") {
        Some(_) => {
            printer.print_line("your services outlive the logout; loginctl disable-linger undoes that")?
        }
        None => printer.print_error(
            "systemd ends the queue at your logout, unless root types loginctl enable-linger USER",
        )?,
    }
    Ok(IN_OWN_SCOPE)
}

fn start_daemon(
    queue: &PersonalQueue,
    daemon: &str,
    launcher: &str,
    is_ready: impl Fn() -> bool,
) -> Result<(), CliError> {
    if queue.pid_of(daemon).is_some() {
        return Ok(());
    }
    let log_path = queue.directory().join(format!("{daemon}.log"));
    let log = File::options().append(true).create(true).open(&log_path).map_err(file_error(&log_path))?;
    // The daemon may outlive a link by which this command has come here.
    let directory = queue.directory().canonicalize().map_err(file_error(queue.directory()))?;
    let mut command = Command::new("env");
    command
        .args(launcher.split(' '))
        .arg(sibling(daemon)?)
        .args(["run", "--config"])
        .arg(PersonalQueue::at(directory).config_file());
    command.env_remove(dc_config::SCHEDULER_VARIABLE).env("DC_LOG", "warn").current_dir("/");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    let mut child = command.spawn().map_err(file_error(Path::new(daemon)))?;
    let is_noted = fs::write(queue.pid_file(daemon), format!("{}\n", child.id())).is_ok();
    let deadline = Instant::now() + TIMEOUT;
    while is_noted && matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
        if is_ready() {
            return Ok(());
        }
    }
    let _ = child.kill();
    let logged = fs::read_to_string(&log_path).unwrap_or_default();
    let last_line = logged.lines().next_back().unwrap_or("it gives no cause");
    Err(CliError::message(format!("{daemon} does not start: {last_line}; see {}", quoted(&log_path))))
}

fn running_job(queue: &PersonalQueue) -> Result<Option<u64>, CliError> {
    let jobs = connect(queue)?.list_jobs(Vec::new(), false, &())?;
    Ok(jobs.iter().find(|job| job.status.is_none() && job.cores > 0).map(|job| job.id))
}

fn stop(queue: &PersonalQueue, force: bool, printer: &mut CommandPrinter<'_>) -> Result<(), CliError> {
    if !queue.is_running() && queue.pid_of("dcd").is_none() {
        return printer.print_line("you have no queue running on this machine");
    }
    if force
        && queue.pid_of("dcd").is_none()
        && let Ok(Some(id)) = running_job(queue)
    {
        let remedy = "dcctl personal start starts it again";
        return Err(CliError::message(format!("only dcd could kill job {id}, and it has died: {remedy}")));
    }
    let unknown = |error| CliError::message(format!("{error}; --force stops the queue whatever runs"));
    if !force && let Some(id) = running_job(queue).map_err(unknown)? {
        return Err(CliError::message(format!(
            "job {id} runs: dcctl wait {id} waits for it, and --force kills it"
        )));
    }
    // A scheduler that saw the ranks die would count their jobs as failed.
    stop_daemon(queue, "dcsched", Signal::SIGTERM)?;
    stop_daemon(queue, "dcd", Signal::SIGUSR1)?;
    printer.print_line("your queue is stopped; its jobs go on after the next start")
}

fn stop_daemon(queue: &PersonalQueue, daemon: &str, signal: Signal) -> Result<(), CliError> {
    let Some(pid) = queue.pid_of(daemon) else { return Ok(()) };
    let _ = kill(Pid::from_raw(pid), signal);
    let deadline = Instant::now() + TIMEOUT;
    while queue.pid_of(daemon).is_some() {
        if Instant::now() > deadline {
            return Err(CliError::message(format!("{daemon} does not end: kill -9 {pid} ends it")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
