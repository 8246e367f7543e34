//! `salloc`: holds cores while a command or a shell runs on this host. See dc-srun(1).

use super::allocation;
use super::allocation::{HeldAllocation, PendingAllocation};
use super::command_line::{self, unsupported_error};
use super::given_options::GivenOptions;
use super::sbatch::{slurm_error, variables};
use super::x11::{self, X11Nodes};
use clap::{CommandFactory, FromArgMatches, Parser};
use dc_cli::{CliError, print_error_line};
use dc_client::ALLOCATION_VARIABLE;
use dc_host::process::syscalls::{PidFd, signal_text, unblock_signals_in_child};
use dc_model::job::CONTAINER_VARIABLE;
use dc_model::{Outcome, exit};
use dc_sys::files::escaped;
use dc_sys::mailbox::mailbox_poll_timeout;
use dcrun_commands::batch::options::BatchOptions;
use dcrun_run::process_env::ProcessEnv;
use dcrun_run::signals::SignalReceiver;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus};

const COMMAND_NAME: &str = "salloc";

#[derive(Parser, Debug)]
#[command(name = COMMAND_NAME, about = "Holds cores while a command or a shell runs", after_help = "See dc-srun(1).")]
pub(crate) struct SallocCli {
    #[command(flatten)]
    options: BatchOptions,
    /// Fail unless the cores are free within this time
    #[arg(short = 'I', long, value_name = "SECONDS", num_args = 0..=1, require_equals = true, default_missing_value = "1")]
    immediate: Option<u32>,
    /// Send the command this signal when the job ends
    #[arg(short = 'K', long, value_name = "SIGNAL", num_args = 0..=1, require_equals = true, default_missing_value = "TERM")]
    kill_command: Option<String>,
    /// Run nothing: the job stays until it is cancelled
    #[arg(long, conflicts_with = "command")]
    no_shell: bool,
    /// Ring the terminal's bell when the cores are granted
    #[arg(long, overrides_with = "no_bell")]
    bell: bool,
    #[arg(long, hide = true)]
    no_bell: bool,
    /// The program, and its arguments [default: $SHELL]
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    command: Vec<OsString>,
}

pub(crate) fn main() -> ExitCode {
    command_line::finish_command(COMMAND_NAME, "Job submit/allocate failed", run())
}

fn run() -> Result<u8, CliError> {
    let words =
        variables::options_from_environment(|name| std::env::var_os(name.replace("SBATCH_", "SALLOC_")));
    let Some(mut matches) = command_line::parse_command_line(
        SallocCli::command(),
        words.into_iter().chain(std::env::args_os().skip(1)),
    )?
    else {
        return Ok(0);
    };
    let given = GivenOptions::from_matches(&matches);
    given.print_if_verbose(COMMAND_NAME);
    let x11_nodes = X11Nodes::take_option(&mut matches)?;
    let mut cli = SallocCli::from_arg_matches(&matches)?;
    let notify = |text: String| {
        if !matches.contains_id("quiet") {
            print_error_line(COMMAND_NAME, &text);
        }
    };
    let mut warnings = command_line::check_options(&matches, &mut cli.options)?;
    warnings.extend(given.warn_about(&["open-mode"]));
    for warning in warnings {
        notify(format!("Warning: {warning}"));
    }
    command_line::check_cluster_name(&given)?;
    let options = &mut cli.options;
    if [&options.output, &options.error, &options.input, &options.export].into_iter().any(Option::is_some) {
        return Err(unsupported_error("-o, -e, -i or --export for salloc"));
    }
    let on_end = cli
        .kill_command
        .as_deref()
        .map(|given| dcrun_run::request::parse_time_limit_warning(given).map(|it| it.signal));
    let on_end =
        on_end.transpose().map_err(|_| slurm_error("--kill-command: wanted a signal, such as TERM"))?;
    let program = cli.command.first().and_then(|program| Path::new(program).file_name());
    options.job_name.get_or_insert_with(|| match program {
        Some(name) => name.to_string_lossy().into_owned(),
        None => "interactive".to_owned(),
    });
    let signals = SignalReceiver::install()?;
    let mut process_env = ProcessEnv::capture()?;
    if x11_nodes.is_some() {
        if cli.no_shell {
            return Err(slurm_error("--x11 does not go with --no-shell: give it to srun --jobid"));
        }
        x11::check_display(&process_env)?;
    }
    let container = options.container.resolve(None, &process_env.cwd).map_err(slurm_error)?;
    if container.is_some() && cli.no_shell {
        return Err(slurm_error(
            "--no-shell leaves no steps to run in the container: give its options to srun",
        ));
    }
    let mut pending =
        PendingAllocation::submit(options, &cli.command, &process_env, COMMAND_NAME, cli.no_shell, &signals)?;
    let id = pending.id;
    let mut has_waited = false;
    let mut variables = pending.wait_until_running(cli.immediate, &signals, |reason| {
        if let Some(reason) = reason {
            notify(reason.to_owned());
        }
        notify(format!("Pending job allocation {id}"));
        notify(format!("job {id} queued and waiting for resources"));
        has_waited = true;
    })?;
    if has_waited {
        notify(format!("job {id} has been allocated resources"));
    }
    notify(format!("Granted job allocation {id}"));
    let value =
        |wanted: &str| variables.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone());
    if pending.wait_for_prologs(&signals, || notify("Waiting for resource configuration".to_owned()))? {
        notify(format!(
            "Nodes {} are ready for job",
            value("SLURM_JOB_NODELIST").unwrap_or_default().display()
        ));
    }
    if cli.bell && std::io::stderr().is_terminal() {
        let _ = std::io::stderr().write_all(b"\x07");
    }
    if cli.no_shell {
        return Ok(0);
    }

    let tasks = value("SLURM_NTASKS").or_else(|| value("SLURM_NNODES")).unwrap_or_default();
    variables.extend([(ALLOCATION_VARIABLE.into(), id.to_string().into()), ("DC_NTASKS".into(), tasks)]);
    variables.extend(search_path_with_srun(&process_env).map(|path| ("PATH".into(), path)));
    variables.extend(x11_nodes.map(|nodes| nodes.variable(id)));
    process_env.vars.retain(|(name, _)| name != CONTAINER_VARIABLE);
    if let Some(container) = container {
        notify(
            "srun and dcrun start their tasks in the container; the command itself runs outside".to_owned(),
        );
        variables.push((CONTAINER_VARIABLE.into(), container.encode().into()));
    }
    let holder = pending.hold_in_background(variables)?;
    allocation::enter_job_environment(&mut process_env, &holder.variables);
    let is_shell = cli.command.is_empty();
    if is_shell {
        cli.command.push(process_env.var("SHELL").unwrap_or("/bin/sh".as_ref()).to_owned());
    }
    let mut command = Command::new(&cli.command[0]);
    command
        .args(&cli.command[1..])
        .env_clear()
        .envs(process_env.vars)
        .current_dir(process_env.cwd.join(cli.options.chdir.unwrap_or_default()));
    let ended = supervise_command(command, &holder, on_end, &signals);
    // Whoever leaves a shell at a terminal means to end its steps.
    let is_typed = is_shell && std::io::stdin().is_terminal();
    let loses_steps =
        !is_typed && matches!(ended, Ok(status) if status.success()) && holder.unfinished_steps() > 0;
    notify(format!("Relinquishing job allocation {id}"));
    if loses_steps {
        holder.release(Outcome::Exited(1));
        return Err(slurm_error(format!(
            "the command has ended before a step of job {id}, which is killed: end it with wait"
        )));
    }
    holder.release(match ended.as_ref().map(|status| (status.code(), status.signal())) {
        Ok((Some(code), _)) => Outcome::Exited(code as u8),
        Ok((None, Some(signal))) => Outcome::Signalled(signal as u8),
        Ok((None, None)) | Err(_) => Outcome::Exited(1),
    });
    let status = ended.map_err(|why| {
        slurm_error(format!("Unable to exec command \"{}\": {why}", escaped(&cli.command[0])))
    })?;
    if let Some(signal) = status.signal() {
        notify(format!("Command terminated: {}", signal_text(signal as u8)));
    }
    Ok(status.code().or(status.signal().map(|signal| i32::from(exit::SIGNAL_BASE) + signal)).unwrap_or(1)
        as u8)
}

/// Returns PATH with salloc's own directory first, if salloc was called by a path: srun is there too.
fn search_path_with_srun(process_env: &ProcessEnv) -> Option<OsString> {
    let called = std::env::args_os().next()?;
    let directory =
        Path::new(&called).parent().filter(|it| it.join("srun").exists() && *it != Path::new(""))?;
    std::env::join_paths(
        [process_env.cwd.join(directory)].into_iter().chain(std::env::split_paths(process_env.var("PATH")?)),
    )
    .ok()
}

/// Runs salloc's command until it ends, and forwards signals to it. Signals from terminal keys reach it directly.
fn supervise_command(
    mut command: Command,
    holder: &HeldAllocation,
    on_end: Option<u8>,
    signals: &SignalReceiver,
) -> std::io::Result<ExitStatus> {
    unblock_signals_in_child(&mut command);
    let mut child = command.spawn()?;
    let pid = Pid::from_raw(child.id().cast_signed());
    let end = PidFd::open(pid).ok();
    let send = |signal: u8| Signal::try_from(i32::from(signal)).and_then(|signal| kill(pid, signal));
    let is_key =
        |signal: u8| [Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTSTP].iter().any(|it| *it as u8 == signal);
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        let wake_fds = [signals.as_fd(), holder.exit_status_mailbox.as_fd()]
            .into_iter()
            .chain(end.as_ref().map(AsFd::as_fd));
        let _ = poll(
            &mut wake_fds.map(|bell| PollFd::new(bell, PollFlags::POLLIN)).collect::<Vec<_>>(),
            mailbox_poll_timeout(),
        );
        while let Some(signal) = signals.next() {
            if !is_key(signal) || !dcrun_run::signals::has_terminal() {
                let _ = send(signal);
            }
        }
        let mut ended = Vec::new();
        holder.exit_status_mailbox.drain(&mut ended);
        for status in ended {
            let what = if status == exit::TIME_LIMIT {
                "has exceeded its time limit and its allocation "
            } else {
                "allocation "
            };
            print_error_line(COMMAND_NAME, &format!("Job {} {what}has been revoked.", holder.id));
            on_end.into_iter().for_each(|signal| _ = send(signal));
        }
    }
}
