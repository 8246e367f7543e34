//! dcrun's event loop, over a back end: this machine or a cluster. The back end passes the job's records to the
//! reporter; signals, deadlines, the merge and the shutdown are handled here.

pub mod backend;
pub mod cli;
pub mod event_loop;
pub mod export;
pub mod history;
pub mod input;
pub mod items;
pub mod launchers;
pub mod look;
pub mod map;
pub mod merge;
pub mod mpiexec;
pub mod notify;
pub mod own_stream;
pub mod parent;
pub mod prepare;
pub mod pty;
pub mod request;
pub mod slurm;
pub mod ui;
pub mod web;

use crate::error::{self, Error};
use crate::signals::Signals;
use crate::{abort, trace, words};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use cli::Cli;
use dc_model::exit;
use event_loop::Session;
use prepare::{Changes, Machine, Resumption, SetupError, Surroundings};
use request::{Request, RequestError, Sched, Task, Verbosity, View};
use std::process::ExitCode;
use std::time::Instant;
use ui::console::{EventFile, Events};

/// Runs `dcrun --overlap`, which works on a running job as the queue commands do, and returns its exit status.
pub type Overlap = fn(Cli, &Signals) -> u8;

pub fn main(overlap: Overlap) -> ExitCode {
    abort::tell();
    let began = Instant::now();
    let ended = try_main(began, overlap);
    pty::restore();
    let status = match ended {
        Ok(status) => status,
        Err(Error::Usage(error)) => tell_usage(&error),
        Err(error) => {
            words::say(&error.to_string());
            error::outward(error.status())
        }
    };
    backend::cluster::leave_allocation();
    // `exit` runs no destructors: waiting threads and open files end with the process.
    std::process::exit(i32::from(status));
}

fn try_main(began: Instant, overlap: Overlap) -> Result<u8, Error> {
    // Environment and signals must be set up before the first thread starts, and that should be soon.
    let mut at = Surroundings::now();
    let source = dc_host::topology::prepare_environment();
    let signals = Signals::take_over().map_err(|e| SetupError::system("set up signal handling")(e.into()))?;
    let mut machine = Machine::ask(source, prepare::cache_directory(|name| std::env::var_os(name)))?;

    let args: Vec<_> = std::env::args_os().collect();
    let cli = match &mut at {
        Ok(at) if mpiexec::is_called(&args) => mpiexec::read(args, at)?,
        _ => Cli::read(launchers::translate(args)?)?,
    };
    if cli.overlap.is_some() {
        return Ok(overlap(cli, &signals));
    }
    let cli = pty::expand(cli)?;
    trace::maybe_start();
    let at = backend::cluster::without_pbs_threads(at?);
    let Request { view, sched, mut task } =
        Request::check(cli, at.var("DC_GRACE"), at.var(error::EXIT_ERROR))?;
    let is_plan = matches!(task, Task::Plan { .. });
    if let Task::Plan { job, .. } | Task::Run { job, .. } = &mut task {
        prepare::find_parts(job, &at, is_plan)?;
    }
    let give_back = |signals: Signals| {
        signals.give_back().map_err(|e| Error::from(SetupError::system("restore signal handling")(e.into())))
    };
    match &task {
        Task::Plan { job, format } => {
            give_back(signals)?;
            return look::plan(job, *format, &sched, &view, &at, &mut machine);
        }
        Task::Report { spool } => {
            return give_back(signals).and_then(|()| look::report(spool.as_deref(), &view, &at));
        }
        Task::List => return give_back(signals).and_then(|()| look::list(&view, &at)),
        Task::MpiList { kernel } => return look::mpis(kernel.as_deref(), &at),
        _ => {}
    }
    if view.json == Some(None) {
        words::become_events();
    }
    if view.dies_with_parent || view.json.is_some() || view.verbosity == Verbosity::Verbose {
        parent::watch(view.dies_with_parent);
    }
    let continues = view.continues;
    let session = Session { view, events: Events::None, at: &at, signals, began };
    start(task, &sched, session, &mut machine).or_else(|error| runs_already(error, continues))
}

/// Chooses the back end and runs the task on it.
fn start(task: Task, sched: &Sched, session: Session<'_>, machine: &mut Machine) -> Result<u8, Error> {
    let at = session.at;
    let lasting = |option| {
        Ok::<_, Error>(backend::cluster::find(sched, at)?.ok_or(RequestError::NeedsScheduler { option })?)
    };
    match task {
        Task::Run { mut job, spool } => {
            if let Some(target) = backend::cluster::find_for_job(&job, sched, &session.view, at)? {
                return backend::cluster::submit(with_events(session)?, target, &job, spool.as_deref());
            }
            request::on_one_machine(&mut job, &history::host())?;
            let session = here(session, machine)?;
            let ready = prepare::new(&job, spool.as_deref(), &session.view, at, machine)?;
            backend::local::run(session, ready)
        }
        Task::Resume { spool: None, force, merges, nodes, typed } => {
            let past = history::latest(at, "resume", history::to_resume)?;
            let task = match past.id {
                Some(id) if matches!(sched, Sched::On(_)) => {
                    return Err(RequestError::ResumeOnHosts { id }.into());
                }
                Some(id) => Task::ResumeJob { id, force, merges, detach: false },
                None => Task::Resume { spool: Some(past.spool), force, merges, nodes, typed },
            };
            start(task, sched, session, machine)
        }
        Task::Resume { spool: Some(spool), force, merges, nodes, typed } => {
            typed.iter().try_for_each(|typed| prepare::check_same_job(&spool, typed, at, machine))?;
            let changes = Changes { force, merges: &merges, files: &nodes.bcast };
            let is_anywhere = session.view.continues || items::are_in(&at.cwd.join(&spool));
            let find =
                if is_anywhere { backend::cluster::find } else { backend::cluster::find_for_directory };
            if let Some(target) = find(sched, at)? {
                return backend::cluster::resume_directory(
                    with_events(session)?,
                    target,
                    &spool,
                    changes,
                    &nodes.wants,
                );
            }
            let mut session = here(session, machine)?;
            match prepare::resume(&spool, changes, &mut session.view, at, machine)? {
                Resumption::Ready(ready) => backend::local::run(session, ready),
                Resumption::Succeeded { name } => Ok(tell_succeeded(&name, &session.view)),
            }
        }
        Task::ResumeJob { id, force, merges, detach } => {
            let (target, changes) =
                (lasting("--resume JOB")?, Changes { force, merges: &merges, files: &[] });
            backend::cluster::resume_job(with_events(session)?, target, id, changes, detach)
        }
        Task::Attach(which) => {
            let target = lasting("--attach")?;
            backend::cluster::attach(with_events(session)?, target, which)
        }
        Task::Plan { .. } | Task::Report { .. } | Task::List | Task::MpiList { .. } => Ok(exit::OK),
    }
}

/// Prepares this process to run ranks on this machine.
fn here<'a>(session: Session<'a>, machine: &Machine) -> Result<Session<'a>, SetupError> {
    machine.must_be_here()?;
    let session = with_events(session)?;
    dc_host::sweep::become_subreaper().map_err(SetupError::system("become the parent of orphans"))?;
    Ok(session)
}

/// Prints clap's message and returns dc's exit status for it.
fn tell_usage(error: &clap::Error) -> u8 {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // A closed stdout is not an error for `--help`.
            let _ = error.print();
            exit::OK
        }
        _ => {
            let text = error.render().to_string();
            // Print only clap's first paragraph, which names the error, and omit the long usage text.
            let what: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
            let what =
                what.join(" ").replace("the following required arguments were not provided:", "also needed:");
            let given = match error.get(ContextKind::InvalidArg) {
                Some(ContextValue::String(given)) => given.as_str(),
                _ => "",
            };
            let tip = match error.get(ContextKind::SuggestedArg) {
                // srun and mpirun give these options different meanings.
                _ if ["-N", "--nodes", "--ppn", "--ntasks-per-node"].contains(&given) => {
                    "; there is one node: -n is all ranks".to_owned()
                }
                Some(ContextValue::String(like)) => format!("; did you mean {like}?"),
                _ => String::new(),
            };
            words::say(&format!("{}{tip}", what.trim_start_matches("error: ")));
            words::say("dcrun --help lists the options");
            error::outward(exit::DC_ERROR)
        }
    }
}

/// Opens the `--json` event stream.
fn with_events(session: Session<'_>) -> Result<Session<'_>, SetupError> {
    let events = match &session.view.json {
        None => Events::None,
        Some(None) => Events::Stderr,
        Some(Some(file)) => {
            let path = session.at.cwd.join(file);
            Events::File(
                EventFile::create(path.clone()).map_err(|source| SetupError::Events { path, source })?,
            )
        }
    };
    Ok(Session { events, ..session })
}

/// With `--continue`, turns the error that the job is still running into its own exit status.
fn runs_already(error: Error, continues: bool) -> Result<u8, Error> {
    match &error {
        Error::Setup(running) if continues && running.is_job_running() => {
            words::say(&running.to_string());
            Ok(exit::RUNS_ALREADY)
        }
        _ => Err(error),
    }
}

fn tell_succeeded(name: &str, view: &View) -> u8 {
    if view.verbosity > Verbosity::Quiet {
        words::say(&format!("{name} has succeeded already: there is nothing to resume"));
    }
    exit::OK
}
