//! `dcrun --overlap JOB COMMAND`: runs a command beside a job's ranks, with this process's streams and signals.

use super::super::{CliError, SchedulerArgs, filter};
use super::{ExecTargetHost, ExecTargetJob, find};
use dc_client::InterruptSource;
use dc_model::cluster::data::RUN_REQUEST_BYTES_MAX;
use dc_model::cluster::{DataReply, DataRequest};
use dc_model::codec::DecodeError;
use dc_model::exit;
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_node_client::pipe::{PipeReadEnd, PipeWriteEnd};
use dcrun_run::cli::DcrunArgs;
use dcrun_run::signals::SignalReceiver;
use dcrun_run::{exit_status, messages, pty, signals};
use nix::errno::Errno;
use nix::poll::PollFlags;
use nix::sys::signal::Signal;
use nix::unistd::{getpgrp, read, tcgetpgrp};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;

/// Runs `dcrun --overlap` and returns dcrun's exit status.
pub fn run(cli: DcrunArgs, signals: &SignalReceiver) -> u8 {
    try_run_overlap(cli, signals).unwrap_or_else(|failed| {
        pty::restore_terminal();
        failed.to_string().lines().for_each(messages::print_message);
        exit_status::map_exit_status(exit::DC_ERROR)
    })
}

fn try_run_overlap(cli: DcrunArgs, signals: &SignalReceiver) -> Result<u8, CliError> {
    if cli.kernel.is_empty() {
        return Err(CliError::message(
            "--overlap needs a command after the job, as in: dcrun --overlap 12 ps x",
        ));
    }
    let mut cli = pty::expand_pty_option(cli)?;
    if let (true, Ok(terminal)) = (cli.pty, std::env::var("TERM")) {
        cli.kernel.splice(..0, ["/usr/bin/env".into(), format!("TERM={terminal}").into()]);
    }
    let argv: Vec<Vec<u8>> = cli.kernel.into_iter().map(OsStringExt::into_vec).collect();
    let (sched, word) =
        (SchedulerArgs { sched: cli.sched, outage_wait: None }, cli.overlap.unwrap_or_default());
    let jobs = signals::with_signals_unblocked(|| find::find_named_jobs(&sched, &word))?;
    let chosen = select_hosts(&jobs, cli.nodelist.as_ref())?;
    if cli.pty && chosen.len() > 1 {
        return Err(CliError::message("--pty runs on one node: name one with -w"));
    }
    let mut status = exit::OK;
    for (job, host) in &chosen {
        let task = match &job.tasks {
            Some(tasks) if tasks.len() == 1 => tasks.keys().next().copied(),
            _ => None,
        };
        let request = DataRequest::Run { job: job.uuid, argv: argv.clone(), task };
        if request.body().len() > RUN_REQUEST_BYTES_MAX {
            return Err(CliError::message(format!(
                "the command exceeds {} KiB: use a script",
                RUN_REQUEST_BYTES_MAX >> 10
            )));
        }
        let stdin = if chosen.len() > 1 {
            None
        } else {
            command_stdin().map_err(|it| CliError::message(it.to_string()))?
        };
        let ended = host
            .with_session(job.uuid, true, |line| relay_streams(line, &request, PipeReadEnd(stdin), signals));
        let ended =
            ended.map_err(|why| CliError::message(format!("{} on {}: {why}", job.title, host.name)))?;
        if status == exit::OK {
            status = ended.status;
        }
        if ended.skips_remaining_hosts {
            break;
        }
    }
    Ok(status)
}

/// Selects the hosts on which `dcrun --overlap` runs its command: those of `-w`, or else the host of the first rank. A
/// script's step is preferred to the script, because the step has the ranks.
fn select_hosts<'a>(
    jobs: &'a [ExecTargetJob],
    hosts: Option<&String>,
) -> Result<Vec<(&'a ExecTargetJob, &'a ExecTargetHost)>, CliError> {
    let all =
        || jobs.iter().skip(1).chain(jobs.first()).flat_map(|job| job.hosts.iter().map(move |it| (job, it)));
    if hosts.is_none() {
        return Ok(all().take(1).collect());
    }
    let of_name = |name: String| {
        all().find(|(_, host)| host.name == name).ok_or_else(|| {
            let hosts = dc_job::silence::backtrace_tree::format_hosts(all().map(|(_, host)| &*host.name));
            CliError::message(format!("-w: the job has no running rank on {name}, but on {hosts}"))
        })
    };
    filter::expand_hosts(hosts)?.into_iter().map(of_name).collect()
}

/// Returns the standard input for the command that `dcrun --overlap` runs. If dcrun is in the background there is none,
/// because reading its terminal would stop it.
fn command_stdin() -> io::Result<Option<OwnedFd>> {
    if pty::is_pty_enabled() {
        let (reader, mut writer) = io::pipe()?;
        let keys = || {
            let mut keys = [0; 4096];
            Ok(read(io::stdin(), &mut keys).map(|count| keys[..count].to_vec())?)
        };
        std::thread::Builder::new().spawn(move || {
            while pty::next_input_frames(keys)
                .is_ok_and(|frames| !frames.is_empty() && writer.write_all(&frames).is_ok())
            {}
        })?;
        return Ok(Some(reader.into()));
    }
    let is_background = tcgetpgrp(io::stdin()).is_ok_and(|group| group != getpgrp());
    (!is_background).then(|| io::stdin().as_fd().try_clone_to_owned()).transpose()
}

struct OverlapCommandEnd {
    status: u8,
    /// True if the `--overlap` command must not run on the remaining hosts: the user sent a signal or closed the
    /// output.
    skips_remaining_hosts: bool,
}

fn relay_streams(
    line: &mut BlockingConn<'_>,
    request: &DataRequest,
    mut stdin: PipeReadEnd,
    signals: &SignalReceiver,
) -> Result<OverlapCommandEnd, BlockingConnError> {
    line.send(request)?;
    if stdin.0.is_none() {
        line.send(&DataRequest::Chunk(Vec::new()))?;
    }
    let copies = [io::stdout().as_fd().try_clone_to_owned(), io::stderr().as_fd().try_clone_to_owned()];
    let [Ok(stdout), Ok(stderr)] = copies else {
        return Err(BlockingConnError::Refused("too many open files".to_owned()));
    };
    let mut outputs = [stdout, stderr].map(|fd| PipeWriteEnd::new(Some(fd)));
    let (mut is_free, mut is_signalled) = (true, false);
    loop {
        while let Some(message) = line.try_receive()? {
            match message {
                DataReply::Chunk(piece) => outputs[0].set_next_piece(piece),
                DataReply::Stderr(piece) => outputs[1].set_next_piece(piece),
                DataReply::Written => is_free = true,
                DataReply::Exited(status) => {
                    return Ok(OverlapCommandEnd { status, skips_remaining_hosts: is_signalled });
                }
                DataReply::Refused(why) => return Err(BlockingConnError::Refused(why)),
                _ => return Err(DecodeError::Invalid("answer").into()),
            }
        }
        let signal_fd = Some((signals.as_fd(), PollFlags::POLLIN));
        let awaited =
            [outputs[0].poll_interest(), outputs[1].poll_interest(), stdin.poll_interest(is_free), signal_fd];
        let [takes_output, takes_errors, has_input, has_signal] = line.poll(awaited, u64::MAX)?;
        for (output, _) in outputs.iter_mut().zip([takes_output, takes_errors]).filter(|it| it.1) {
            match output.write() {
                Ok(true) => line.send(&DataRequest::Written)?,
                Ok(false) => {}
                Err(Errno::EPIPE) => {
                    return Ok(OverlapCommandEnd { status: exit::BROKEN_PIPE, skips_remaining_hosts: true });
                }
                Err(errno) => {
                    return Err(BlockingConnError::Refused(format!(
                        "cannot write the output: {}",
                        errno.desc()
                    )));
                }
            }
        }
        if let Some(piece) = has_input.then(|| stdin.read()).flatten() {
            is_free = false;
            line.send(&DataRequest::Chunk(piece))?;
        }
        if let Some(signal) = has_signal.then(|| signals.interrupted()).flatten() {
            let only_passed = [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM].map(|it| it as u8);
            // On the second signal dcrun exits, and the command is killed.
            if !only_passed.contains(&signal) && std::mem::replace(&mut is_signalled, true) {
                return Ok(OverlapCommandEnd {
                    status: exit::SIGNAL_BASE + signal,
                    skips_remaining_hosts: true,
                });
            }
            line.send(&DataRequest::Signal(signal))?;
        }
    }
}
