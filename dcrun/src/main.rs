//! dcrun: runs a kernel over many subtasks. This file holds only the order of the steps.

mod abort;
mod cli;
mod cluster;
mod console;
mod error;
mod events;
mod export;
mod front;
mod history;
mod input;
mod launchers;
mod mailbox;
mod merge;
mod notify;
mod own_stream;
mod parent;
mod pty;
mod report;
mod request;
mod run;
mod setup;
mod show;
mod signals;
mod slurm;
mod trace;
mod words;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use cli::Cli;
use console::{EventFile, Events};
use dc_model::exit;
use error::Error;
use history::Past;
use request::{Request, RequestError, Task, Verbosity, View};
use run::Run;

use setup::{Machine, Ready, Resumption, SetupError, Surroundings};
use signals::Signals;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

fn main() -> ExitCode {
    if let Some(status) = dc_client::tools::run_by_name() {
        return status;
    }
    if std::env::args_os().nth(1).is_some_and(|word| word == dcd::starter::ROLE_WORD) {
        return dcd::starter::main();
    }
    abort::tell();
    let began = Instant::now();
    let ended = try_main(began);
    pty::restore();
    let status = match ended {
        Ok(status) => status,
        Err(Error::Usage(error)) => tell_usage(&error),
        Err(error) => {
            words::say(&error.to_string());
            error::outward(error.status())
        }
    };
    cluster::leave_allocation();
    // `exit` runs no destructors: waiting threads and open files end with the process.
    std::process::exit(i32::from(status));
}

fn try_main(began: Instant) -> Result<u8, Error> {
    // Environment and signals must be set up before the first thread starts, and that should be soon.
    let at = Surroundings::now();
    let source = dc_host::topology::prepare_environment();
    let signals = Signals::take_over().map_err(|e| SetupError::system("set up signal handling")(e.into()))?;
    let mut machine = Machine::ask(source, setup::cache_directory(|name| std::env::var_os(name)))?;

    let cli = Cli::read(launchers::translate(std::env::args_os().collect())?)?;
    let cli = pty::expand(cli)?;
    trace::maybe_start();
    let at = at?;
    let Request { mut view, sched, mut task } =
        Request::check(cli, at.var("DC_GRACE"), at.var(error::EXIT_ERROR))?;
    let is_plan = matches!(task, Task::Plan { .. });
    if let Task::Plan { job, .. } | Task::Run { job, .. } = &mut task {
        setup::find_parts(job, &at, is_plan)?;
    }
    let continues = view.continues;
    if let Task::Plan { job, format } = &task {
        signals.give_back().map_err(|e| SetupError::system("restore signal handling")(e.into()))?;
        return plan(job, *format, &view, &at, &mut machine);
    }
    if let Task::Report { spool } = &task {
        signals.give_back().map_err(|e| SetupError::system("restore signal handling")(e.into()))?;
        return report(spool.as_deref(), &view, &at);
    }
    if task == Task::List {
        signals.give_back().map_err(|e| SetupError::system("restore signal handling")(e.into()))?;
        let jobs = history::listed(&at);
        let out = match &view.json {
            Some(_) => show::jobs::events(&jobs),
            None => show::jobs::table(&jobs, &dc_client::tools::Now::here()).into_bytes(),
        };
        return give_out(&out, &view, &at);
    }
    if let Task::MpiList { kernel } = &task {
        let lines = setup::mpi_list(kernel.as_deref(), &at)?;
        return write_lines(&lines);
    }
    if view.json == Some(None) {
        words::become_events();
    }
    if view.dies_with_parent || view.json.is_some() || view.verbosity == Verbosity::Verbose {
        parent::watch(view.dies_with_parent);
    }
    let task = match elsewhere(task, &sched, view.continues, &at)? {
        Elsewhere::No(task) => task,
        Elsewhere::Yes(..) if view.partial => return Err(RequestError::PartialInCluster.into()),
        Elsewhere::Yes(task, target) => {
            let events = open_events(&view, &at)?;
            let asked = cluster::Asked { target, view, events, at: &at, signals, began };
            let done = match task {
                Task::Run { job, spool } => cluster::submit(asked, &job, spool.as_deref()),
                Task::ResumeJob { id, force, merges, detach } => {
                    cluster::resume(asked, id, (force, &merges), detach)
                }
                Task::Attach(which) => cluster::attach_to(asked, which, None),
                Task::Resume { spool: Some(spool), nodes, .. } => cluster::go_on(asked, &spool, &nodes.wants),
                _ => Ok(exit::OK),
            };
            return done.or_else(|error| runs_already(error, continues));
        }
    };
    machine.must_be_here()?;
    let events = open_events(&view, &at)?;
    dc_host::sweep::become_subreaper().map_err(SetupError::system("become the parent of orphans"))?;
    let ready = match &task {
        Task::Run { job, spool } => setup::new(job, spool.as_deref(), &view, &at, &mut machine)?,
        Task::Resume { spool, force, merges, .. } => {
            let spool = match spool {
                Some(spool) => spool.clone(),
                None => latest(&at, "resume", history::to_resume)?,
            };
            match setup::resume(&spool, *force, merges, &mut view, &at, &mut machine) {
                Ok(Resumption::Ready(ready)) => *ready,
                Ok(Resumption::Succeeded { name }) => return Ok(tell_succeeded(&name, &view)),
                Err(error) => return runs_already(error.into(), continues),
            }
        }
        Task::Plan { .. }
        | Task::Report { .. }
        | Task::List
        | Task::MpiList { .. }
        | Task::Attach(_)
        | Task::ResumeJob { .. } => {
            return Ok(exit::OK);
        }
    };
    let log = history::Log::begin(&ready.record, ready.spool.path(), &at);
    let late =
        ready.predicted_ns.and_then(|ns| show::late::line(ns, view.time_limit, slurm::left_by_environment()));
    run(ready, view, events, signals, began, log.as_ref(), late)
}

/// The directory of the latest job that was started in this directory and fits.
fn latest(
    at: &Surroundings,
    purpose: &'static str,
    choose: for<'a> fn(&'a [Past], &Path) -> Option<&'a Past>,
) -> Result<PathBuf, SetupError> {
    let found = choose(&history::listed(at), &at.cwd).map(|past| past.spool.clone());
    found.ok_or_else(|| SetupError::NoJobHere { dir: at.cwd.clone(), purpose })
}

/// Whether a scheduler runs the task.
enum Elsewhere {
    No(Task),
    Yes(Task, cluster::Target),
}

/// Decides whether a scheduler runs the task. Without one, options that need it are refused or reported.
fn elsewhere(
    mut task: Task,
    sched: &request::Sched,
    continues: bool,
    at: &Surroundings,
) -> Result<Elsewhere, Error> {
    let is_here = match task {
        Task::Run { .. } | Task::Attach(_) | Task::ResumeJob { .. } => false,
        Task::Resume { .. } => !continues,
        _ => true,
    };
    if is_here {
        return Ok(Elsewhere::No(task));
    }
    match (cluster::find(sched, at)?, &mut task) {
        (Some(target), _) => return Ok(Elsewhere::Yes(task, target)),
        (None, Task::ResumeJob { .. }) => {
            return Err(RequestError::NeedsScheduler { option: "--resume JOB" }.into());
        }
        (None, Task::Attach(_)) => return Err(RequestError::NeedsScheduler { option: "--attach" }.into()),
        (None, Task::Run { job, .. }) => request::on_one_machine(job, &history::host())?,
        (None, _) => {}
    }
    Ok(Elsewhere::No(task))
}

/// Prints clap's message, and gives dc's exit status for it.
fn tell_usage(error: &clap::Error) -> u8 {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // Help does not fail because nobody reads it.
            let _ = error.print();
            exit::OK
        }
        _ => {
            let text = error.render().to_string();
            // Its first paragraph says what is wrong; the usage would be longer than that.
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

fn open_events(view: &View, at: &Surroundings) -> Result<Events, SetupError> {
    match &view.json {
        None => Ok(Events::None),
        Some(None) => Ok(Events::Stderr),
        Some(Some(file)) => {
            let path = at.cwd.join(file);
            let opened = EventFile::create(path.clone());
            Ok(Events::File(opened.map_err(|source| SetupError::Events { path, source })?))
        }
    }
}

fn plan(
    job: &request::NewJob,
    format: Option<cli::PlanFormat>,
    view: &View,
    at: &Surroundings,
    machine: &mut Machine,
) -> Result<u8, Error> {
    let planned = setup::plan_only(job, view, at, machine)?;
    if let Some(format) = format {
        return written(export::write(format, job, &planned)?);
    }
    let setup::Planned { record, plan, found, .. } = planned;
    if view.json.is_some() {
        return give_out_by(view, at, |out| show::plan::events(&record, &plan, &found, out));
    }
    let canvas = show::canvas::Canvas::of(|name| at.var(name));
    let late = plan.forecast.as_ref().and_then(|forecast| {
        // The plan is for this host: the nodes of an allocation share its work at best.
        let predicted_ns = forecast.makespan_ns / slurm::nodes().unwrap_or(1);
        show::late::line(predicted_ns, view.time_limit, slurm::ask_left())
    });
    late.iter().filter(|_| view.verbosity > Verbosity::Quiet).for_each(|text| words::say(text));
    give_out_by(view, at, |out| show::plan::page(&record, &plan, &found, canvas, out))
}

fn report(spool: Option<&Path>, view: &View, at: &Surroundings) -> Result<u8, Error> {
    let spool = match spool {
        Some(spool) => spool.to_owned(),
        None => latest(at, "report", history::to_report)?,
    };
    let (subtasks, account, is_running) = setup::read_account(&spool, at)?;
    let Some(mut report) = account.report() else {
        let error = if account.is_of_old() {
            SetupError::NoTimes { dir: spool }
        } else {
            SetupError::NothingToReport { dir: spool }
        };
        return Err(error.into());
    };
    report.standing = account.standing(is_running);
    let out = if view.json.is_some() {
        events::line(&show::report::event(&subtasks, &report), None)
    } else {
        let mut lines = vec![show::report::standing(&report.standing)];
        lines.extend(show::report::lines(&subtasks, &report, &|node| format!("node {node}")));
        (lines.join("\n") + "\n").into_bytes()
    };
    give_out(&out, view, at)
}

/// Writes to standard output, or to the file of `--json`.
fn give_out(bytes: &[u8], view: &View, at: &Surroundings) -> Result<u8, Error> {
    give_out_by(view, at, |out| out.write_all(bytes))
}

/// The same, piece by piece.
fn give_out_by(
    view: &View,
    at: &Surroundings,
    write: impl FnOnce(&mut dyn Write) -> std::io::Result<()>,
) -> Result<u8, Error> {
    if let Some(Some(file)) = &view.json {
        let path = at.cwd.join(file);
        let written = own_stream::create(&path).and_then(|file| {
            let mut out = BufWriter::new(file);
            write(&mut out)?;
            out.flush()
        });
        written.map_err(|source| SetupError::Events { path, source })?;
        return Ok(exit::OK);
    }
    let mut out = console::Stdout::pieces();
    written(write(&mut out).and_then(|()| out.flush()))
}

fn write_lines(lines: &[String]) -> Result<u8, Error> {
    write_out(format!("{}\n", lines.join("\n")).as_bytes())
}

fn write_out(out: &[u8]) -> Result<u8, Error> {
    written(console::write_stdout(out))
}

/// The exit status after writing to standard output.
fn written(result: std::io::Result<()>) -> Result<u8, Error> {
    match result {
        Ok(()) => Ok(exit::OK),
        Err(e) if e.kind() == std::io::ErrorKind::BrokenPipe => Ok(exit::BROKEN_PIPE),
        Err(e) => Err(SetupError::system("write standard output")(e).into()),
    }
}

/// With `--continue` the status says that the job is still running.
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

fn run(
    mut ready: Ready,
    view: View,
    events: Events,
    signals: Signals,
    began: Instant,
    log: Option<&history::Log>,
    late: Option<String>,
) -> Result<u8, Error> {
    let plan = ready.plan.take();
    if view.verbosity > Verbosity::Quiet {
        ready.mpi_warning.iter().chain(&ready.openmp).for_each(|text| words::say(text));
        let options = &ready.record.options;
        if options.streams.result_stdout && options.merges.is_empty() && !view.keep {
            words::say(
                "--result stdout without --merge: after a success the results are removed with the job's files; --keep keeps them",
            );
        }
        if let Some(plan) = plan.as_ref().filter(|_| ready.has_costs) {
            show::balance::lines(plan, ready.record.subtasks.len()).iter().for_each(|text| words::say(text));
        }
        late.iter().for_each(|text| words::say(text));
    }
    let notify = notify::Notify::of(&view, &ready.record, None);
    let mut run =
        Run::new(ready, view, events, signals, began).map_err(SetupError::system("begin the run"))?;
    if let Some(plan) = &plan {
        run.tell_plan(plan);
    }
    let status = run.work();
    log.iter().for_each(|log| log.end(run.standing()));
    let requeues = run.is_requeue_due();
    let of_job = run.front.job.end_state();
    let status = run.leave(status);
    if requeues && status != exit::OK {
        slurm::requeue();
    } else if let Some(notify) = notify {
        notify.send(status, of_job);
    }
    Ok(status)
}
