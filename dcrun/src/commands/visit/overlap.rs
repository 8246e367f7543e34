//! `dcrun --overlap JOB COMMAND`: runs a command beside a job's ranks, with this process's streams and signals.

use super::super::{Failed, SchedArgs, filter};
use super::{Job, Site, find};
use crate::run::cli::Cli;
use crate::run::{launchers, pty};
use crate::signals::Signals;
use crate::{error, signals, words};
use clap::CommandFactory;
use clap::parser::ValueSource;
use dc_client::Interrupt;
use dc_model::cluster::data::RUN_BYTES_MAX;
use dc_model::cluster::{FromData, ToData};
use dc_model::codec::DecodeError;
use dc_model::exit;
use dc_node_client::line::{Line, LineError};
use dc_node_client::pipe::{Sink, Source};
use nix::errno::Errno;
use nix::poll::PollFlags;
use nix::sys::signal::Signal;
use nix::unistd::{getpgrp, read, tcgetpgrp};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;

/// The dcrun options that may be combined with `--overlap`, by their field names.
const OPTIONS: [&str; 6] = ["overlap", "kernel", "nodelist", "pty", "sched", "quiet"];

/// Runs `dcrun --overlap` and returns dcrun's exit status.
pub fn run(cli: Cli, signals: &Signals) -> u8 {
    try_run(cli, signals).unwrap_or_else(|failed| {
        pty::restore();
        failed.to_string().lines().for_each(words::say);
        error::outward(exit::DC_ERROR)
    })
}

fn check_options() -> Result<(), Failed> {
    let command = Cli::command();
    let given = command.clone().try_get_matches_from(launchers::translate(std::env::args_os().collect())?)?;
    let other = command.get_arguments().find(|option| {
        let id = option.get_id().as_str();
        !OPTIONS.contains(&id) && given.value_source(id) == Some(ValueSource::CommandLine)
    });
    other.and_then(clap::Arg::get_long).map_or(Ok(()), |name| {
        Err(Failed::own(format!("--{name} does not go with --overlap, which takes -w, --pty and --sched")))
    })
}

fn try_run(cli: Cli, signals: &Signals) -> Result<u8, Failed> {
    check_options()?;
    if cli.kernel.is_empty() {
        return Err(Failed::own("--overlap needs a command after the job, as in: dcrun --overlap 12 ps x"));
    }
    let mut cli = pty::expand(cli)?;
    if let (true, Ok(terminal)) = (cli.pty, std::env::var("TERM")) {
        cli.kernel.splice(..0, ["/usr/bin/env".into(), format!("TERM={terminal}").into()]);
    }
    let argv: Vec<Vec<u8>> = cli.kernel.into_iter().map(OsStringExt::into_vec).collect();
    let (sched, word) = (SchedArgs { sched: cli.sched, outage_wait: None }, cli.overlap.unwrap_or_default());
    let jobs = signals::let_end(|| find::named(&sched, &word))?;
    let chosen = choose(&jobs, cli.nodelist.as_ref())?;
    if cli.pty && chosen.len() > 1 {
        return Err(Failed::own("--pty runs on one node: name one with -w"));
    }
    let mut status = exit::OK;
    for (job, site) in &chosen {
        let request = FromData::Run { job: job.uuid, argv: argv.clone() };
        if request.body().len() > RUN_BYTES_MAX {
            return Err(Failed::own(format!(
                "the command exceeds {} KiB: use a script",
                RUN_BYTES_MAX >> 10
            )));
        }
        let stdin =
            if chosen.len() > 1 { None } else { input().map_err(|it| Failed::own(it.to_string()))? };
        let ended = site.visit(job.uuid, true, |line| follow(line, &request, Source(stdin), signals));
        let ended = ended.map_err(|why| Failed::own(format!("{} on {}: {why}", job.title, site.name)))?;
        if status == exit::OK {
            status = ended.status;
        }
        if ended.is_last {
            break;
        }
    }
    Ok(status)
}

/// Selects the nodes of `-w`, or else the node of the first rank. A script's step is preferred to the script, because
/// the step has the ranks.
fn choose<'a>(jobs: &'a [Job], hosts: Option<&String>) -> Result<Vec<(&'a Job, &'a Site)>, Failed> {
    let all =
        || jobs.iter().skip(1).chain(jobs.first()).flat_map(|job| job.sites.iter().map(move |it| (job, it)));
    if hosts.is_none() {
        return Ok(all().take(1).collect());
    }
    let of_name = |name: String| {
        all().find(|(_, site)| site.name == name).ok_or_else(|| {
            let hosts = super::tree::hosts(all().map(|(_, site)| &*site.name));
            Failed::own(format!("-w: the job has no running rank on {name}, but on {hosts}"))
        })
    };
    filter::hosts(hosts)?.into_iter().map(of_name).collect()
}

/// Returns the command's standard input. A background process has none, because reading its terminal would stop it.
fn input() -> io::Result<Option<OwnedFd>> {
    if pty::is_on() {
        let (reader, mut writer) = io::pipe()?;
        let keys = || {
            let mut keys = [0; 4096];
            Ok(read(io::stdin(), &mut keys).map(|count| keys[..count].to_vec())?)
        };
        std::thread::Builder::new().spawn(move || {
            while pty::frames(keys)
                .is_ok_and(|frames| !frames.is_empty() && writer.write_all(&frames).is_ok())
            {}
        })?;
        return Ok(Some(reader.into()));
    }
    let is_background = tcgetpgrp(io::stdin()).is_ok_and(|group| group != getpgrp());
    (!is_background).then(|| io::stdin().as_fd().try_clone_to_owned()).transpose()
}

struct Ended {
    status: u8,
    /// True if no further host should run the command: the user sent a signal or closed the output.
    is_last: bool,
}

fn follow(
    line: &mut Line<'_>,
    request: &FromData,
    mut stdin: Source,
    signals: &Signals,
) -> Result<Ended, LineError> {
    line.say(request)?;
    if stdin.0.is_none() {
        line.say(&FromData::Piece(Vec::new()))?;
    }
    let copies = [io::stdout().as_fd().try_clone_to_owned(), io::stderr().as_fd().try_clone_to_owned()];
    let [Ok(stdout), Ok(stderr)] = copies else {
        return Err(LineError::Refused("too many open files".to_owned()));
    };
    let mut outputs = [stdout, stderr].map(|fd| Sink::new(Some(fd)));
    let (mut is_free, mut is_signalled) = (true, false);
    loop {
        while let Some(message) = line.try_hear()? {
            match message {
                ToData::Piece(piece) => outputs[0].put(piece),
                ToData::Errors(piece) => outputs[1].put(piece),
                ToData::Written => is_free = true,
                ToData::Exited(status) => return Ok(Ended { status, is_last: is_signalled }),
                ToData::No(why) => return Err(LineError::Refused(why)),
                _ => return Err(DecodeError::Impossible("answer").into()),
            }
        }
        let bell = Some((signals.as_fd(), PollFlags::POLLIN));
        let awaited = [outputs[0].awaited(), outputs[1].awaited(), stdin.awaited(is_free), bell];
        let [takes_output, takes_errors, has_input, has_signal] = line.poll(awaited, u64::MAX)?;
        for (output, _) in outputs.iter_mut().zip([takes_output, takes_errors]).filter(|it| it.1) {
            match output.write() {
                Ok(true) => line.say(&FromData::Written)?,
                Ok(false) => {}
                Err(Errno::EPIPE) => return Ok(Ended { status: exit::BROKEN_PIPE, is_last: true }),
                Err(errno) => {
                    return Err(LineError::Refused(format!("cannot write the output: {}", errno.desc())));
                }
            }
        }
        if let Some(piece) = has_input.then(|| stdin.read()).flatten() {
            is_free = false;
            line.say(&FromData::Piece(piece))?;
        }
        if let Some(signal) = has_signal.then(|| signals.interrupted()).flatten() {
            let only_passed = [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM].map(|it| it as u8);
            // On the second signal dcrun exits, and the command is killed.
            if !only_passed.contains(&signal) && std::mem::replace(&mut is_signalled, true) {
                return Ok(Ended { status: exit::SIGNAL_BASE + signal, is_last: true });
            }
            line.say(&FromData::Signal(signal))?;
        }
    }
}
