//! dcrun's event loop, over a back end: this machine or a cluster. The back end passes the job's records to the
//! reporter; signals, deadlines, the merge and the shutdown are handled here.

mod backend;
mod learn;
mod leave;
mod merging;
mod partial;
mod requeue;

pub use backend::{Backend, Drain, Due, Finish, Left, Results, Verdict};

use super::history::Log;
use super::items::Items;
use super::merge::MergeEnd;
use super::notify::Notify;
use super::prepare::learned::Learning;
use super::prepare::{Prepared, SetupError, Surroundings, is_stdin_missed};
use super::request::{Verbosity, View};
use super::ui::console::Events;
use super::ui::reporter::{Front, Notice};
use super::ui::{console, reporter, show};
use super::{items, slurm};
use crate::error::Error;
use crate::signals::Signals;
use crate::words;
use dc_client::mailbox::LOOK_AGAIN;
use dc_client::replica::Replica;
use dc_domain::file::DomainFile;
use dc_model::exit;
use dc_model::wire::Hello;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Instant;

/// The state of this dcrun process that does not depend on the job.
pub struct Session<'a> {
    pub view: View,
    pub events: Events,
    pub at: &'a Surroundings,
    pub signals: Signals,
    pub began: Instant,
}

/// Everything needed to start a run of a job.
pub struct Start {
    pub prepared: Prepared,
    pub replica: Replica,
    /// Subtasks that can run at once.
    pub slots: u32,
    /// The first message to the job's starters. A merge command gets the same environment.
    pub hello: Hello,
    /// The job's own directory, with a journal.
    pub directory: Option<PathBuf>,
    /// In a cluster: the job id and the scheduler's address.
    pub at_scheduler: Option<(u64, String)>,
    /// Whether the job's checkpoints and results outlast this run.
    pub is_resumable: bool,
}

struct Run<B> {
    backend: B,
    signals: Signals,
    hello: Hello,
    domain: Option<DomainFile>,
    learning: Option<Learning>,
    log: Option<Log>,
    is_resumable: bool,
}

/// Prints what the user should know before anything runs.
pub fn announce(prepared: &Prepared, view: &View, is_resumable: bool) {
    let Prepared { record, outlook, .. } = prepared;
    if view.verbosity == Verbosity::Quiet {
        return;
    }
    prepared.warnings.iter().for_each(|text| words::say(text));
    if record.options.streams.result_stdout && record.options.merges.is_empty() && !view.keep {
        words::say(
            "--result stdout without --merge: after a success the results are removed with the job's files; --keep keeps them",
        );
    }
    if let Some(plan) = outlook.plan.as_ref().filter(|_| prepared.has_costs) {
        show::balance::lines(plan, record.subtasks.len()).iter().for_each(|text| words::say(text));
    }
    let late = outlook
        .predicted_ns
        .and_then(|ns| show::late::line(ns, view.time_limit, slurm::left_by_environment(), is_resumable));
    late.iter().for_each(|text| words::say(text));
}

/// Runs a job to its end on the back end that `make` creates. Returns dcrun's exit status.
///
/// # Errors
/// If a thread or descriptor cannot be created.
pub fn run<B: Backend>(
    session: Session<'_>,
    start: Start,
    make: impl FnOnce(Front) -> std::io::Result<B>,
) -> Result<u8, Error> {
    let Session { view, events, at, signals, began } = session;
    let Start { prepared, replica: job, slots, hello, directory, at_scheduler, is_resumable } = start;
    announce(&prepared, &view, is_resumable);
    let is_requeued = at.var("SLURM_RESTART_COUNT").is_some_and(|count| !count.is_empty() && count != "0");
    let begins_anew = is_requeued && !view.continues && prepared.account.next_run() <= 1;
    if begins_anew && prepared.record.has_work_to_keep() && view.verbosity > Verbosity::Quiet {
        words::say(
            "the batch script was requeued, and this job starts from its beginning: with --continue DIR it keeps its \
             checkpoints and results",
        );
    }
    let Prepared { record, inputs, domain, outlook, account, has_costs, stdin_kept_bytes, .. } = prepared;
    let id = at_scheduler.as_ref().map(|(id, _)| *id);
    let spool = directory.clone().unwrap_or_default();
    let begin_log = || Log::begin(&record, &spool, id.filter(|_| directory.is_none()), at);
    let log = view.step.is_none().then(begin_log).flatten();
    let _page = view.web.then(|| super::web::show(directory.as_deref(), at_scheduler.as_ref()));
    let notify = Notify::of(&view, &record, id);
    let is_stdin_missed = account.next_run() > 1 && is_stdin_missed(&record, &inputs.stdin);
    let (stdin, predicted_ns) = ((inputs.stdin, stdin_kept_bytes), outlook.predicted_ns);
    let parts =
        reporter::Parts { record, job, view, events, began, slots, account, has_costs, stdin, predicted_ns };
    let with_items = |mut front: Front| {
        front.items = Items::start(&front, directory.as_deref())?;
        make(front)
    };
    let mut backend =
        Front::start(parts).and_then(with_items).map_err(SetupError::system("begin the run"))?;

    let again = backend.resume_command();
    let front = backend.front();
    outlook.plan.iter().for_each(|plan| front.tell_plan(plan));
    front.tell_job(&spool.to_string_lossy(), at_scheduler.as_ref().map(|(id, place)| (*id, &**place)));
    if is_stdin_missed {
        front.say(format!(
            "the job's standard input was a pipe, which is gone: ranks find it empty; give it again with {again} < FILE"
        ));
    }

    let mut run = Run { backend, signals, hello, domain, learning: outlook.learning, log, is_resumable };
    let finish = run.work();
    let notify = notify.filter(|_| matches!(finish, Finish::Job(_)));
    let front = run.backend.front();
    let (requeues, of_job) = (front.is_requeue_due, front.job.end_state());
    let status = run.leave(finish);
    if requeues && status != exit::OK && requeue::is_worthwhile(&spool, at) {
        slurm::requeue();
    } else if let Some(notify) = notify {
        notify.send(status, of_job);
    }
    Ok(status)
}

impl<B: Backend> Run<B> {
    fn work(&mut self) -> Finish {
        loop {
            match self.backend.turn() {
                Some(Due::Finish(finish)) => return finish,
                Some(Due::Merge) => self.start_merge(None),
                None => {}
            }
            items::follow(&mut self.backend);
            self.wait();
            self.on_notices().into_iter().for_each(|end| self.on_merged(end));
            while let Some(signal) = self.signals.next() {
                let wish = self.backend.front().on_signal(signal);
                self.backend.on_wish(wish, signal);
            }
            reporter::mind_limit(&mut self.backend);
            reporter::mind_step(&mut self.backend);
            if let Some(due) = self.backend.front().on_time() {
                self.backend.look();
                self.backend.front().tell_progress(due);
            }
        }
    }

    /// Waits for input of any kind, or for the next deadline.
    fn wait(&mut self) {
        let front = self.backend.front();
        let (now_ns, front_due_ns, mailbox) = (front.now_ns(), front.due_ns(), front.mailbox.clone());
        let mut fds =
            [mailbox.as_fd(), self.signals.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN)).to_vec();
        let due_ns = self.backend.interest(&mut fds).into_iter().chain(front_due_ns).min();
        let left_ms = due_ns.map_or(u64::MAX, |due| due.saturating_sub(now_ns).div_ceil(1_000_000));
        let wait_ms = left_ms.min(LOOK_AGAIN.as_millis() as u64);
        // Errors such as EINTR are ignored: all inputs are checked next.
        let _ = poll(&mut fds, PollTimeout::from(u16::try_from(wait_ms).unwrap_or(u16::MAX)));
    }

    /// Handles messages from other threads. Returns the merge's outcome, if it is among them.
    fn on_notices(&mut self) -> Option<MergeEnd> {
        let (mut notices, mut merged) = (Vec::new(), None);
        self.backend.front().mailbox.drain(&mut notices);
        for notice in notices {
            let front = self.backend.front();
            match notice {
                Notice::Console(console::Told::OutputEnded) => front.on_output_ended(),
                Notice::Console(console::Told::StdoutFailed(error)) => {
                    let reason = front.on_stdout_failed(&error);
                    reason.into_iter().for_each(|reason| self.backend.stop(reason));
                }
                Notice::Input(read) => {
                    let trouble = front.input.as_mut().and_then(|input| input.on_read(read));
                    trouble.into_iter().for_each(|text| front.say(text));
                }
                Notice::Items(told) => items::on_told(&mut self.backend, told),
                Notice::Gathered(gathered) => front.tell_gathered(&gathered),
                Notice::Merged(end) => merged = Some(end),
            }
        }
        merged
    }
}
