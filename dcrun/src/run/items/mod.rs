//! `--items` in dcrun. The job is an ordinary one whose ranks run long-lived workers, and a thread (`pump.rs`) moves
//! items and answers between the user and the nodes. This file connects that thread to the event loop: it passes on
//! where ranks run, and shows the thread's reports.

mod links;
mod log;
mod pump;
mod source;
mod writer;

pub use log::last_run;

use super::event_loop::Backend;
use super::request::Verbosity;
use super::ui::events::Event;
use super::ui::reporter::{Front, Notice};
use super::ui::show::progress::Progress;
use crate::signals::Signals;
use dc_client::mailbox::Mailbox;
use dc_client::{ClusterError, Connection, Interrupt};
use dc_host::draw::amount::{count, counted, measured};
use dc_items::Format;
use dc_items::hub::{self, Counts};
use dc_model::StopReason;
use links::Site;
use pump::{Order, Pump};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Worker deaths beyond this number are counted but not printed.
const DEATHS_SHOWN: u64 = 10;
const CONTENT_CHARS_SHOWN: usize = 100;

/// A message from the item pump to the event loop.
#[derive(Debug)]
pub enum Told {
    Hub(hub::Told),
    Say(String),
    /// All output is finished. `is_complete`: every item was answered and every answer written.
    Settled {
        is_whole: bool,
    },
}

/// The item pump's progress, shared with the event loop.
#[derive(Clone, Copy, Default, Debug)]
struct Standing {
    counts: Counts,
    /// Total number of items: an estimate while a file is being read, and 0 while a pipe is.
    total: u64,
}

pub struct Items {
    orders: Mailbox<Order>,
    standing: Arc<Mutex<Standing>>,
    format: Format,
    /// The nodes last sent to the pump, and the job's record number at that time.
    nodes: BTreeSet<u32>,
    seq: Option<u64>,
    is_stopped: bool,
    deaths_shown: u64,
    /// The exit status, if an item failure stopped the job.
    status: Option<u8>,
    /// Set by [`ItemPumpEvent::Settled`].
    is_whole: Option<bool>,
}

impl Items {
    /// Starts the pump, if the job has items. `directory` is the job's own directory.
    pub fn start(front: &Front, directory: Option<&Path>) -> io::Result<Option<Self>> {
        let Some(options) = &front.record.options.items else { return Ok(None) };
        let (orders, standing) = (Mailbox::new()?, Arc::default());
        let plan = pump::Plan {
            job: front.record.uuid,
            options: options.clone(),
            log: directory
                .filter(|_| options.is_logged)
                .map(log::Log::open)
                .transpose()
                .map_err(io::Error::other)?,
            run: front.account.next_run().try_into().unwrap_or(u32::MAX),
            console: front.console.pass(),
            notices: front.mailbox.clone(),
            orders: orders.clone(),
            standing: Arc::clone(&standing),
        };
        std::thread::Builder::new().name("items".to_owned()).spawn(move || Pump::run(plan))?;
        Ok(Some(Self {
            orders,
            standing,
            format: Format::of(options.is_framed),
            nodes: BTreeSet::new(),
            seq: None,
            is_stopped: false,
            deaths_shown: 0,
            status: None,
            is_whole: None,
        }))
    }

    /// Notifies the pump that the job ended with this status.
    pub fn close(&self, status: u8) {
        self.orders.push(Order::Close { has_succeeded: status == dc_model::exit::OK });
    }

    pub fn is_settled(&self) -> bool {
        self.is_whole.is_some()
    }

    /// dcrun's status for a job that has ended with `status`.
    pub fn status(&self, status: u8, stopped_for: Option<StopReason>) -> u8 {
        match (self.status, stopped_for) {
            (Some(own), None | Some(StopReason::Error)) => own,
            _ if status == dc_model::exit::OK && self.is_whole != Some(true) => dc_model::exit::DC_ERROR,
            _ => status,
        }
    }

    fn standing(&self) -> Standing {
        *self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The job's progress, counted in items.
    pub fn progress(&self, of_ranks: Progress) -> Progress {
        let Standing { counts, total } = self.standing();
        let (done, computed) = (counts.answered, counts.answered - counts.from_log);
        let left =
            u128::from(total.saturating_sub(done + counts.set_aside)) * u128::from(of_ranks.elapsed_ns);
        Progress {
            counts_items: true,
            done,
            total,
            cells_done: done,
            cells_total: total,
            failed: counts.set_aside,
            restarts: counts.deaths,
            left_ns: left
                .checked_div(computed.into())
                .and_then(|ns| ns.try_into().ok())
                .filter(|_| total > 0),
            ..of_ranks
        }
    }

    pub fn tell_report(&self, front: &Front) {
        let Counts { read, answered, from_log, set_aside, deaths, workers, .. } = self.standing().counts;
        front.event(|| Event::Items { read, answered, from_log, set_aside, deaths, workers });
        let ns = front.now_ns().max(1);
        let rate = (u128::from(answered - from_log) * 1_000_000_000 / u128::from(ns)) as u64;
        let parts = [
            (true, format!("{} answered in {}", counted(answered, "item", "items"), measured(ns))),
            (from_log > 0, format!("{} of them from the log", count(from_log))),
            (rate >= 10, format!("{} a second", count(rate))),
            (workers > 0, counted(workers, "worker", "workers")),
            (deaths > 0, format!("{} of workers", counted(deaths, "death", "deaths"))),
            (set_aside > 0, format!("{} set aside", count(set_aside))),
        ];
        let shown: Vec<String> =
            parts.into_iter().filter_map(|(is_shown, text)| is_shown.then_some(text)).collect();
        if front.stdout_failed != Some(StopReason::BrokenPipe) {
            front.say_if_not_quiet(shown.join(", "));
        }
    }
}

/// Whether the job in this directory is an `--items` job, whose nodes need not see the directory.
pub fn are_in(directory: &Path) -> bool {
    let record = dc_sys::files::Dir::open(directory).ok().and_then(|dir| dc_spool::job::load(&dir).ok());
    record.is_some_and(|record| record.options.items.is_some())
}

/// Summarizes the answer log in a job's directory as a report line.
pub fn logged(directory: &Path) -> Option<String> {
    let mut log = log::Log::open(directory).ok()?;
    let record = dc_spool::job::load(&log.dir).ok()?;
    let answers =
        record.options.items.filter(|items| items.is_logged).and_then(|_| log.scan(record.uuid).ok())?;
    Some(format!("its subtasks are workers; the log has {}", counted(answers, "answer", "answers")))
}

/// Cancels a job whose dcrun is gone, and waits for its end: its workers get no more items.
pub fn end_orphan(connection: &mut Connection, id: u64, signals: &Signals) -> Result<(), ClusterError> {
    connection.cancel(vec![id], Vec::new())?;
    while connection.jobs(vec![id], false, signals)?.iter().any(|job| job.status.is_none()) {
        signals.interrupted().map_or(Ok(()), |signal| Err(ClusterError::Signal(signal)))?;
        std::thread::park_timeout(Duration::from_millis(50));
    }
    Ok(())
}

/// Sends the pump any change in the job's nodes or stop state.
pub fn follow(backend: &mut impl Backend) {
    let reach = backend.reach();
    let Front { items: Some(items), job, stop_reason, .. } = backend.front() else { return };
    if stop_reason.is_some() && !std::mem::replace(&mut items.is_stopped, true) {
        items.orders.push(Order::Stop);
    }
    if items.seq == Some(job.seq()) {
        return;
    }
    let nodes: BTreeSet<u32> = job.all_running().iter().map(|lane| lane.node).collect();
    let site = |node: &u32| {
        let way = match &reach {
            Some(reach) => Some((job.node(*node)?.clone(), Arc::clone(reach))),
            None => None,
        };
        Some(Site { node: *node, name: job.host(*node).to_owned(), way })
    };
    if nodes != items.nodes {
        let sites: Vec<Site> = nodes.iter().filter_map(site).collect();
        items.nodes = sites.iter().map(|site| site.node).collect();
        items.orders.push(Order::Sites(sites));
    }
    // A node may be listed only after its first launch.
    items.seq = (nodes == items.nodes).then(|| job.seq());
}

pub fn on_told(backend: &mut impl Backend, told: Told) {
    let front = backend.front();
    let Some(items) = &mut front.items else { return };
    let status = match told {
        Told::Say(text) => return front.say_if_not_quiet(text),
        Told::Settled { is_whole } => return items.is_whole = Some(is_whole),
        Told::Hub(hub::Told::Died { worker, why }) => {
            items.deaths_shown += 1;
            let is_last = items.deaths_shown == DEATHS_SHOWN;
            if items.deaths_shown <= DEATHS_SHOWN || front.view.verbosity == Verbosity::Verbose {
                let more = if is_last { "; further deaths are shown with -v" } else { "" };
                front.say_if_not_quiet(format!("worker {worker} has died ({why}) and starts again{more}"));
            }
            return;
        }
        Told::Hub(hub::Told::SetAside { item, content, why }) => {
            let (name, content) = (items.format.name(item), String::from_utf8_lossy(&content));
            let shown: String =
                content.chars().take(CONTENT_CHARS_SHOWN).flat_map(char::escape_debug).collect();
            let more = if content.chars().count() > CONTENT_CHARS_SHOWN { "..." } else { "" };
            front.event(|| Event::SetAside { item, why: &why });
            return front.say(format!("{name} kills its worker ({why}) and is set aside: \"{shown}{more}\""));
        }
        Told::Hub(hub::Told::Finished { status: 0 }) => return,
        Told::Hub(hub::Told::Finished { status }) => {
            let left = items.standing().counts.set_aside;
            front.say(format!("{} no answer", counted(left, "item has", "items have")));
            status
        }
        Told::Hub(hub::Told::Fault { status, text, .. }) => {
            front.say(text);
            status
        }
    };
    front.items.iter_mut().for_each(|items| items.status = items.status.or(Some(status)));
    backend.stop(StopReason::Error);
}

impl From<Told> for Notice {
    fn from(told: Told) -> Self {
        Self::Items(told)
    }
}
