//! Tasks that run nothing: `--plan`, `--report`, `--list` and `--mpi=list`.

use super::backend::cluster;
use super::prepare::{Machine, Offer, SetupError, Surroundings};
use super::request::{Sched, Verbosity, View};
use super::ui::{console, events, show};
use super::{cli, export, history, own_stream, prepare, request, slurm};
use crate::error::Error;
use crate::words;
use dc_model::exit;
use std::ffi::OsStr;
use std::io::{BufWriter, Write};
use std::path::Path;

pub fn plan(
    job: &request::NewJob,
    format: Option<cli::PlanFormat>,
    sched: &Sched,
    view: &View,
    at: &Surroundings,
    machine: &mut Machine,
) -> Result<u8, Error> {
    // Export formats and described machines cover a single host, so do not ask the cluster.
    let offer =
        (format.is_none() && machine.must_be_here().is_ok()).then(|| offer(job, sched, view, at)).flatten();
    let is_resumable = view.continues || offer.as_ref().is_none_or(|(_, is_private)| !is_private);
    let offer = offer.map(|(offer, _)| offer);
    let planned = prepare::plan_only(job, offer.as_ref(), view, at, machine)?;
    if let Some(format) = format {
        return written(export::write(format, job, &planned)?);
    }
    let prepare::Planned { record, plan, found, .. } = planned;
    if view.json.is_some() {
        return give_out_by(view, at, |out| show::plan::events(&record, &plan, &found, out));
    }
    let canvas = show::canvas::Canvas::of(|name| at.var(name));
    let late = plan.forecast.as_ref().and_then(|forecast| {
        show::late::line(forecast.makespan_ns, view.time_limit, slurm::ask_left(), is_resumable)
    });
    late.iter().filter(|_| view.verbosity > Verbosity::Quiet).for_each(|text| words::say(text));
    give_out_by(view, at, |out| show::plan::page(&record, &plan, &found, canvas, out))
}

/// Returns the nodes that the job would run on, and whether their daemons end with the job. `None` means this machine.
fn offer(job: &request::NewJob, sched: &Sched, view: &View, at: &Surroundings) -> Option<(Offer, bool)> {
    let target = cluster::find(sched, at).map_err(Error::from);
    let ask =
        |target| cluster::offer(&target, &job.nodes.wants, view).map(|offer| (offer, target.is_private));
    let offer = target.and_then(|target| target.map(ask).transpose());
    offer.unwrap_or_else(|error| {
        words::say(&format!("{error}; the plan is for this machine"));
        None
    })
}

pub fn list(view: &View, at: &Surroundings) -> Result<u8, Error> {
    let jobs = history::listed(at);
    let out = match &view.json {
        Some(_) => show::jobs::events(&jobs),
        None => show::jobs::table(&jobs, &dc_cli::times::Now::here()).into_bytes(),
    };
    give_out(&out, view, at)
}

pub fn mpis(kernel: Option<&OsStr>, at: &Surroundings) -> Result<u8, Error> {
    written(console::write_stdout((prepare::mpi_list(kernel, at)?.join("\n") + "\n").as_bytes()))
}

pub fn report(spool: Option<&Path>, view: &View, at: &Surroundings) -> Result<u8, Error> {
    let spool = match spool {
        Some(spool) => spool.to_owned(),
        None => history::latest(at, "report", history::to_report)?.spool,
    };
    let (subtasks, account, is_running) = prepare::read_account(&spool, at)?;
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
        lines.extend(super::items::logged(&at.cwd.join(&spool)));
        lines.extend(show::report::lines(&subtasks, &report, &|node| format!("node {node}")));
        (lines.join("\n") + "\n").into_bytes()
    };
    give_out(&out, view, at)
}

/// Writes to standard output, or to the file of `--json`.
fn give_out(bytes: &[u8], view: &View, at: &Surroundings) -> Result<u8, Error> {
    give_out_by(view, at, |out| out.write_all(bytes))
}

/// Like [`write_output`], but streams the output through a callback.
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

/// Maps the result of writing to stdout to an exit status.
fn written(result: std::io::Result<()>) -> Result<u8, Error> {
    match result {
        Ok(()) => Ok(exit::OK),
        Err(e) if e.kind() == std::io::ErrorKind::BrokenPipe => Ok(exit::BROKEN_PIPE),
        Err(e) => Err(SetupError::system("write standard output")(e).into()),
    }
}
