//! Connects the item pump to the event loop: passes on where ranks run, and shows the pump's reports.

use super::{JobControl, Reporter, ReporterMessage};
use crate::console::progress::JobProgress;
use crate::events::JsonEvent;
use crate::items::connections::ItemNode;
use crate::items::pump::{ItemPump, ItemPumpCommand};
use crate::items::{ItemProgress, ItemPumpEvent, answer_log, pump, tally};
use crate::request::Verbosity;
use dc_client::nodes::NodeConnector;
use dc_items::dispatcher::ItemCounts;
use dc_items::input::RankLimitRequest;
use dc_items::{ItemFormat, dispatcher};
use dc_model::StopReason;
use dc_model::format::{count_with_noun, format_count, format_precise_duration};
use dc_sys::mailbox::Mailbox;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

/// Worker deaths beyond this number are counted but not printed.
const WORKER_DEATHS_SHOWN_MAX: u64 = 10;
const ITEM_CHARS_SHOWN_MAX: usize = 100;

pub(crate) struct ItemPumpHandle {
    commands: Mailbox<ItemPumpCommand>,
    item_progress: Arc<Mutex<ItemProgress>>,
    format: ItemFormat,
    /// The nodes last sent to the item pump, and the sequence number of the job's latest record at that time.
    nodes: BTreeSet<u32>,
    seq: Option<u64>,
    is_stopped: bool,
    deaths_shown: u64,
    /// The exit status, if an item failure stopped the job.
    status: Option<u8>,
    /// Whether every item was answered and every answer written; `None` until [`ItemPumpEvent::Settled`] arrives.
    is_complete: Option<bool>,
    tally: tally::TallyWriter,
}

impl ItemPumpHandle {
    /// Starts the item pump thread, if the job has `--items`. `directory` is the job's own directory.
    pub(crate) fn start(reporter: &Reporter, directory: Option<&Path>) -> io::Result<Option<Self>> {
        let Some(options) = &reporter.record.options.items else { return Ok(None) };
        let (commands, item_progress) = (Mailbox::new()?, Arc::default());
        let mailbox = reporter.mailbox.clone();
        let plan = pump::ItemPumpSetup {
            job: reporter.record.uuid,
            options: options.clone(),
            log: directory
                .filter(|_| options.is_logged)
                .map(answer_log::AnswerLog::open)
                .transpose()
                .map_err(io::Error::other)?,
            run: reporter.account.next_run().try_into().unwrap_or(u32::MAX),
            rank_counts: match (reporter.run_options.first_ranks, reporter.record.options.ranks) {
                (Some(first), most) => (first, most),
                (None, ranks) => (ranks, 0),
            },
            console: reporter.console.writer(),
            on_event: Arc::new(move |event| mailbox.push(ReporterMessage::Items(event))),
            commands: commands.clone(),
            item_progress: Arc::clone(&item_progress),
        };
        std::thread::Builder::new().name("items".to_owned()).spawn(move || ItemPump::run(plan))?;
        Ok(Some(Self {
            commands,
            item_progress,
            format: ItemFormat::from_framed(options.is_framed),
            nodes: BTreeSet::new(),
            seq: None,
            is_stopped: false,
            deaths_shown: 0,
            status: None,
            is_complete: None,
            tally: tally::TallyWriter::new(reporter.record.uuid),
        }))
    }

    /// Notifies the pump that the job ended with this status.
    pub(crate) fn close(&self, status: u8) {
        self.commands.push(ItemPumpCommand::Close { has_succeeded: status == dc_model::exit::OK });
    }

    pub(crate) fn has_finished_output(&self) -> bool {
        self.is_complete.is_some()
    }

    /// Returns dcrun's exit status for an `--items` job that has ended with `status`. Failed or unanswered items turn
    /// it into a failure.
    pub(crate) fn final_exit_status(&self, status: u8, stopped_for: Option<StopReason>) -> u8 {
        match (self.status, stopped_for) {
            (Some(own), None | Some(StopReason::Error)) => own,
            _ if status == dc_model::exit::OK && self.is_complete != Some(true) => dc_model::exit::DC_ERROR,
            _ => status,
        }
    }

    fn item_progress(&self) -> ItemProgress {
        *self.item_progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The job's progress, counted in items.
    pub(crate) fn progress(&self, of_ranks: JobProgress) -> JobProgress {
        let ItemProgress { counts, total } = self.item_progress();
        let (done, computed) = (counts.answered, counts.answered - counts.from_log);
        let left =
            u128::from(total.saturating_sub(done + counts.set_aside)) * u128::from(of_ranks.elapsed_ns);
        JobProgress {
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

    fn write_tally(&self) {
        let ItemProgress { counts, total } = self.item_progress();
        let total = Some(total).filter(|total| *total > 0);
        self.tally.write(dc_client::local_usage::ItemTally {
            answered: counts.answered,
            set_aside: counts.set_aside,
            total,
        });
    }

    pub(crate) fn report_summary(&self, reporter: &Reporter) {
        self.write_tally();
        let ItemCounts { read, answered, from_log, set_aside, deaths, workers, .. } =
            self.item_progress().counts;
        reporter.emit_event(|| JsonEvent::Items { read, answered, from_log, set_aside, deaths, workers });
        let ns = reporter.now_ns().max(1);
        let rate = (u128::from(answered - from_log) * 1_000_000_000 / u128::from(ns)) as u64;
        let parts = [
            (
                true,
                format!(
                    "{} answered in {}",
                    count_with_noun(answered, "item", "items"),
                    format_precise_duration(ns)
                ),
            ),
            (from_log > 0, format!("{} of them from the log", format_count(from_log))),
            (rate >= 10, format!("{} a second", format_count(rate))),
            (workers > 0, count_with_noun(workers, "worker", "workers")),
            (deaths > 0, format!("{} of workers", count_with_noun(deaths, "death", "deaths"))),
            (set_aside > 0, format!("{} set aside", format_count(set_aside))),
        ];
        let shown: Vec<String> =
            parts.into_iter().filter(|(is_shown, _)| *is_shown).map(|(_, text)| text).collect();
        if reporter.stdout_failed != Some(StopReason::BrokenPipe) {
            reporter.print_unless_quiet(shown.join(", "));
        }
    }
}

/// Tells the item pump if the job's nodes have changed or the job is being stopped.
pub(crate) fn update_item_pump(reporter: &mut Reporter, reach: Option<Arc<dyn NodeConnector>>) {
    let Reporter { items: Some(items), job, stop_reason, .. } = reporter else { return };
    if stop_reason.is_some() && !std::mem::replace(&mut items.is_stopped, true) {
        items.commands.push(ItemPumpCommand::Stop);
    }
    if items.tally.take_turn() {
        items.write_tally();
    }
    if items.seq == Some(job.seq()) {
        return;
    }
    let nodes: BTreeSet<u32> = job.all_running_attempts().iter().map(|lane| lane.node).collect();
    let site = |node: &u32| {
        let route = match &reach {
            Some(reach) => Some((job.node(*node)?.clone(), Arc::clone(reach))),
            None => None,
        };
        Some(ItemNode { node: *node, name: job.node_name(*node).to_owned(), route })
    };
    if nodes != items.nodes {
        let sites: Vec<ItemNode> = nodes.iter().filter_map(site).collect();
        items.nodes = sites.iter().map(|site| site.node).collect();
        items.commands.push(ItemPumpCommand::SetNodes(sites));
    }
    // A node may be listed only after its first launch.
    items.seq = if nodes == items.nodes { Some(job.seq()) } else { None };
}

/// Returns the limit on the job's ranks that the scheduler is to be asked for.
pub(crate) fn on_pump_event(backend: &mut impl JobControl, event: ItemPumpEvent) -> Option<RankLimitRequest> {
    let reporter = backend.reporter();
    let items = reporter.items.as_mut()?;
    let status = match event {
        ItemPumpEvent::Message(text) => {
            reporter.print_unless_quiet(text);
            return None;
        }
        ItemPumpEvent::StdoutFailed(error) => {
            let reason = reporter.on_stdout_failed(&error)?;
            backend.stop(reason);
            return None;
        }
        ItemPumpEvent::Settled { is_complete } => {
            items.is_complete = Some(is_complete);
            if is_complete && reporter.run_options.is_elastic && !reporter.job.is_stopping() {
                return Some(RankLimitRequest::default());
            }
            return None;
        }
        ItemPumpEvent::Dispatcher(dispatcher::ItemDispatcherNotice::RankLimit(request)) => {
            return Some(request);
        }
        ItemPumpEvent::Dispatcher(dispatcher::ItemDispatcherNotice::WorkerDied { worker, why }) => {
            items.deaths_shown += 1;
            let is_last = items.deaths_shown == WORKER_DEATHS_SHOWN_MAX;
            if items.deaths_shown <= WORKER_DEATHS_SHOWN_MAX
                || reporter.run_options.verbosity == Verbosity::Verbose
            {
                let more = if is_last { "; further deaths are shown with -v" } else { "" };
                reporter
                    .print_unless_quiet(format!("worker {worker} has died ({why}) and starts again{more}"));
            }
            return None;
        }
        ItemPumpEvent::Dispatcher(dispatcher::ItemDispatcherNotice::SetAside { item, content, why }) => {
            let (name, content) = (items.format.item_name(item), String::from_utf8_lossy(&content));
            let shown: String =
                content.chars().take(ITEM_CHARS_SHOWN_MAX).flat_map(char::escape_debug).collect();
            let more = if content.chars().count() > ITEM_CHARS_SHOWN_MAX { "..." } else { "" };
            reporter.emit_event(|| JsonEvent::SetAside { item, why: &why });
            reporter.print(format!("{name} kills its worker ({why}) and is set aside: \"{shown}{more}\""));
            return None;
        }
        ItemPumpEvent::Dispatcher(dispatcher::ItemDispatcherNotice::Finished { status: 0 }) => return None,
        ItemPumpEvent::Dispatcher(dispatcher::ItemDispatcherNotice::Finished { status }) => {
            let left = items.item_progress().counts.set_aside;
            reporter.print(format!("{} no answer", count_with_noun(left, "item has", "items have")));
            status
        }
        ItemPumpEvent::Dispatcher(dispatcher::ItemDispatcherNotice::Fault { status, text, .. }) => {
            reporter.print(text);
            status
        }
    };
    reporter.items.iter_mut().for_each(|items| items.status = items.status.or(Some(status)));
    backend.stop(StopReason::Error);
    None
}
