//! Handles what comes in of a followed job: scheduler messages, other threads' notices, signals, deadlines.

use super::again::is_about;
use super::follow::{Coming, Finish, Follower, Notice};
use crate::events::Event;
use crate::front::{Driver, Ended, Front, Lane, warning_ns};
use dc_model::cluster::client::{FromClient, ToClient};
use dc_model::cluster::{JobRow, NodeRow, NodeState, SubtaskRow};
use dc_model::wire::{FrameBuffer, FromStarter};
use dc_model::{GiveUp, Outcome, Record, StopReason, exit};
use nix::sys::signal::Signal;

const SIGKILL: u8 = 9;
const S: u64 = 1_000_000_000;
/// After this time without a launch, the user is told what the job waits for.
const WAITS_NS: u64 = S;
/// How often the scheduler is asked for the job's state: that is a sign of life, too.
const ASK_NS: u64 = 10 * S;
/// Above this number of subtasks, the progress of each is not asked for.
const ASKED_SUBTASKS_MAX: u32 = 4096;

impl Follower {
    pub(super) fn on_message(&mut self, message: ToClient) {
        if !is_about(&message, self.job) {
            return;
        }
        match message {
            ToClient::Attached { seq, state, .. } => self.on_attached(seq, &state),
            ToClient::Records { first_seq, records, durable_seq, .. } => {
                for (seq, record) in (first_seq..).zip(records) {
                    if seq > self.came_seq {
                        self.came_seq = seq;
                        self.coming.push_back(Coming::Record(seq, record));
                    }
                }
                self.durable_seq = self.durable_seq.max(durable_seq);
            }
            ToClient::Report { node, frame, .. } => {
                let mut frames = FrameBuffer::default();
                frames.push(&frame);
                if let Ok(Some((kind, body))) = frames.next_frame()
                    && let Ok(report) = FromStarter::decode(kind, body)
                {
                    let report = match report {
                        FromStarter::Numbered { report, .. } => report,
                        report => Box::new(report),
                    };
                    self.coming.push_back(Coming::Report(node, report));
                }
            }
            ToClient::Merge { .. } => {
                // Earlier messages, which say what is merged, may still be queued.
                self.take_coming();
                self.on_merge_due();
            }
            ToClient::Ended { status, .. } => drop(self.finish.get_or_insert(Finish::Job(status))),
            ToClient::Nodes { nodes, .. } => {
                nodes.iter().for_each(|row| self.streams.node(row));
                self.ask_nodes(nodes.iter());
                self.front.job.on_nodes(nodes);
                self.share_nodes();
            }
            ToClient::Jobs { jobs, .. } => {
                jobs.iter().find(|row| row.uuid == self.job).into_iter().for_each(|row| self.on_row(row));
            }
            ToClient::Subtasks { subtasks, .. } => subtasks.iter().for_each(|row| self.on_subtask_row(row)),
            ToClient::Progress { said, .. } => {
                said.into_iter().for_each(|said| self.front.on_said(said));
            }
            ToClient::Refused { request, text, .. } => self.on_refused(request, text),
            ToClient::Accepted { .. }
            | ToClient::Labels { .. }
            | ToClient::Standing { .. }
            | ToClient::Text { .. }
            | ToClient::Cancelled { .. }
            | ToClient::Entries { .. }
            | ToClient::Sums { .. }
            | ToClient::NextRuns { .. }
            | ToClient::Enrolled { .. } => {}
        }
    }

    fn on_attached(&mut self, seq: u64, state: &[u8]) {
        self.ask_nodes(self.front.job.nodes());
        if !state.is_empty() && seq > self.front.job.seq() {
            // The scheduler no longer keeps the decisions that this follower lacks: its state replaces them.
            self.take_coming();
            self.coming.retain(|coming| !matches!(coming, Coming::Record(of, _) if *of <= seq));
            let front = &mut self.front;
            match front.job.take_state(state, seq) {
                Ok(()) => {
                    front.tally.restart(front.job.spec(), front.job.durable());
                    self.stop_journal("the scheduler could not be reached for too long");
                    (self.came_seq, self.durable_seq) = (seq, seq);
                    self.take_up_running();
                    // Attempts may have begun and ended meanwhile.
                    self.asks_nodes = self.has_output;
                    self.ask_nodes(self.front.job.nodes());
                }
                Err(_) => self.contradict(seq),
            }
        }
    }

    /// Asks for the output of attempts that began before this follower attached.
    fn take_up_running(&mut self) {
        for lane in self.front.job.all_running() {
            self.has_launched = true;
            if let Some(row) = self.front.job.node(lane.node) {
                self.streams.runs_already(row, lane);
            }
        }
    }

    /// Any node may keep output that no command has fetched.
    fn ask_nodes<'a>(&self, nodes: impl Iterator<Item = &'a NodeRow>) {
        if self.asks_nodes {
            let alive = nodes.filter(|row| row.state != NodeState::Lost);
            alive.for_each(|row| self.streams.ask(row));
        }
    }

    /// The scheduler refuses to let the job be followed, or another request.
    fn on_refused(&mut self, request: u64, text: String) {
        if request == self.attach_request {
            self.finish.get_or_insert(Finish::Left(text, exit::DC_ERROR));
        } else {
            self.front.say(text);
        }
    }

    fn contradict(&mut self, seq: u64) {
        let place = self.target.shown();
        let error = super::ClusterError::Contradiction { place, seq };
        self.finish.get_or_insert(Finish::Left(error.to_string(), exit::DC_ERROR));
    }

    fn send_to_ranks(&mut self, signal: u8, wants_checkpoint: bool) {
        let (request, job) = (self.request(), self.which());
        self.tell(FromClient::Signal {
            request,
            job,
            signal,
            subtask: None,
            leaders_only: false,
            wants_checkpoint,
        });
    }

    fn runs_something(&self) -> bool {
        !self.front.job.all_running().is_empty()
    }

    /// The job's state, as in the scheduler's lists.
    fn on_row(&mut self, row: &JobRow) {
        if row.state != "waiting" || row.reason.is_empty() || self.runs_something() {
            return;
        }
        if self.waits.as_ref() != Some(&row.reason) {
            self.front.say_if_not_quiet(format!("job {} waits: {}", self.id, row.reason));
            self.waits = Some(row.reason.clone());
        }
    }

    fn on_subtask_row(&mut self, row: &SubtaskRow) {
        if row.ran_ms.is_some() {
            self.front.job.on_said(row.subtask, row.attempt, row.cells_done);
        }
    }

    /// Handles decisions that are on disk, and starters' reports, in their order.
    pub(super) fn take_coming(&mut self) {
        let before = self.front.job.seq();
        while let Some(next) = self.coming.front() {
            if matches!(next, Coming::Record(seq, _) if *seq > self.durable_seq) {
                break;
            }
            match self.coming.pop_front() {
                Some(Coming::Record(seq, bytes)) => {
                    let record = dc_spool::journal::from_payload(bytes.kind, &bytes.payload);
                    let expected = seq == self.front.job.seq() + 1;
                    let Some(record) = record.ok().filter(|_| expected) else { return self.contradict(seq) };
                    if self.on_record(&record).is_none() {
                        return self.contradict(seq);
                    }
                }
                Some(Coming::Report(node, report)) => self.on_report(node, &report),
                None => return,
            }
        }
        let seq = self.front.job.seq();
        if seq > before {
            self.tell(FromClient::Window { job: self.job, seq });
        }
    }

    /// Applies a decision; `None` if it does not fit the job's state.
    fn on_record(&mut self, record: &Record) -> Option<()> {
        let ended = self.front.on_record(record).ok()?;
        self.home.iter().for_each(|home| home.append(self.front.job.seq(), record));
        self.on_account(record);
        self.expect_output(record, ended);
        if let Some(Ended { lane, .. }) = ended {
            self.takers.remove(&lane.subtask);
            self.input.iter_mut().for_each(|input| input.on_ended(Some(lane.subtask)));
        }
        match record {
            Record::Launched { subtask, attempt, rank, node, .. } => {
                if !std::mem::replace(&mut self.has_launched, true) {
                    // The limit counts from here.
                    let now_ns = self.front.now_ns();
                    self.warning_ns =
                        warning_ns(&self.front.view).map(|after_ns| now_ns.saturating_add(after_ns));
                }
                if let Some(row) = self.front.job.node(*node) {
                    let lane = Lane { subtask: *subtask, attempt: *attempt, rank: *rank, node: *node };
                    self.streams.launched(row, lane);
                } else {
                    // The node is not in the list yet.
                    self.asks_nodes = self.has_output;
                    self.ask_nodes(self.front.job.nodes());
                }
            }
            Record::Ended { status } => {
                self.finish.get_or_insert(Finish::Job(*status));
            }
            _ => {}
        }
        Some(())
    }

    /// Tells the thread of the streams what an end means for the attempt's output.
    fn expect_output(&self, record: &Record, ended: Option<Ended>) {
        let Some(Ended { lane, .. }) = ended else { return };
        match record {
            Record::AttemptFailed { outcome: Outcome::NotLaunched { .. }, .. }
            | Record::GivenUp { why: GiveUp::NodeLost | GiveUp::StarterLost | GiveUp::RunLost, .. } => {
                self.streams.void(lane);
            }
            Record::Done { .. } | Record::AttemptFailed { .. } => self.streams.ended(lane),
            // Stopped: it may never have run.
            _ => {}
        }
    }

    /// Counts a record for the report. Two things are adapted: the scheduler's clock did not begin with the
    /// job, and its cores also serve other jobs.
    fn on_account(&mut self, record: &Record) {
        let (now_ns, account) = (self.front.now_ns(), &mut self.front.account);
        match record {
            Record::Measured { ended_ns, ran_ns, .. } => {
                let after_ns = self.axis.on_ended(*ended_ns, *ran_ns, now_ns);
                let mut record = record.clone();
                if let Record::Measured { ended_ns, .. } = &mut record {
                    *ended_ns = after_ns;
                }
                account.on_record(&record);
            }
            Record::Epoch { .. } => {
                account.on_record(record);
                let spec = self.front.job.spec();
                let cores_most = spec.needs.iter().map(|need| need.cores).max().unwrap_or(1).max(1);
                let cores = self.front.job.nodes().map(|node| node.cores).fold(0, u32::saturating_add);
                let usable = cores.min(spec.options.ranks.saturating_mul(cores_most));
                let host = format!("{} nodes", self.front.job.nodes().count());
                account.on_record(&Record::Node { host, cores, usable, predicted_ns: None });
            }
            record => account.on_record(record),
        }
    }

    /// Handles a starter's report, in its place among the decisions.
    fn on_report(&mut self, node: u32, report: &FromStarter) {
        if let FromStarter::Rebound { subtask, rank, wanted, found } = report {
            let host = self.front.job.host(node);
            self.front.say_if_not_quiet(format!(
                "rank {rank} (subtask {subtask}) on {host} was given CPUs {wanted}, but runs on {found}: its kernel or MPI \
                 binds itself; --bind none leaves it alone"
            ));
        }
        self.has_checkpoints |= matches!(report, FromStarter::Ended { checkpoint: Some(_), .. });
        self.front.on_report(node, report);
    }

    pub(super) fn on_notices(&mut self) {
        let mut notices = Vec::new();
        self.mailbox.drain(&mut notices);
        for notice in notices {
            self.on_notice(notice);
        }
    }

    pub(super) fn on_notice(&mut self, notice: Notice) {
        match notice {
            Notice::Console(crate::console::Told::OutputEnded) => self.outputs_ended = true,
            Notice::Console(crate::console::Told::StdoutFailed(error)) => {
                let reason = self.front.on_stdout_failed(&error);
                self.stop(reason);
            }
            Notice::Streams(told) => self.on_streams(told),
            Notice::Input(read) => {
                let trouble = self.input.as_mut().and_then(|input| input.on_read(read));
                trouble.into_iter().for_each(|text| self.front.say(text));
            }
            Notice::Dialled(dialled) => self.on_dialled(*dialled),
            Notice::Gathered(gathered) => self.on_gathered(gathered),
            Notice::Said(text) => self.front.say(text),
            Notice::Journal(told) => self.on_journal(told),
        }
    }

    /// The time limit is near: the scheduler warns the ranks, dcrun the user.
    fn tell_warning(&mut self) {
        self.warning_ns = None;
        let Some(warning) = self.front.view.warning.filter(|_| self.front.stop_reason.is_none()) else {
            return;
        };
        self.front.tell_warning(warning);
        self.front.event(|| Event::Signal { signal: warning.signal });
    }

    pub(super) fn on_time(&mut self) {
        let now_ns = self.front.now_ns();
        self.look_for_scheduler();
        if self.warning_ns.is_some_and(|due| now_ns >= due) {
            self.tell_warning();
        }
        self.ask_how_it_stands(now_ns);
        crate::front::mind_limit(self);
        self.front.on_time(|_| {});
    }

    /// Asks the scheduler what the job waits for while nothing runs, and later how far subtasks are.
    fn ask_how_it_stands(&mut self, now_ns: u64) {
        let runs = self.runs_something();
        let pause_ns = if runs { ASK_NS } else { WAITS_NS };
        if now_ns < self.asked_at_ns + pause_ns || !self.is_connected() {
            return;
        }
        self.asked_at_ns = now_ns;
        let (request, id) = (self.request(), self.id);
        if !runs {
            self.tell(FromClient::ListJobs { request, ids: vec![id], ended: false });
            return;
        }
        let count_max = ASKED_SUBTASKS_MAX.min(self.front.record.subtasks.len());
        self.tell(FromClient::ListSubtasks { request, job: self.which(), from: 0, count_max });
    }
}

impl Driver for Follower {
    fn front(&mut self) -> &mut Front {
        &mut self.front
    }

    /// Asks the scheduler to stop the job; without a scheduler, dcrun leaves.
    fn stop(&mut self, reason: StopReason) {
        let (number, signal) = match reason {
            StopReason::TimeLimit => (1, 0),
            StopReason::Interrupted => (2, 0),
            StopReason::Signal(signal) => (3, signal),
            StopReason::BrokenPipe => (4, 0),
            StopReason::SubtaskFailed | StopReason::Error => (5, 0),
        };
        let (request, job) = (self.request(), self.which());
        self.tell(FromClient::Stop { request, job, reason: number, signal });
        self.connection.gives_up = true;
        if !self.is_connected() {
            self.front.say(
                "cannot reach the scheduler to stop the job; Ctrl-C once more exits without \
                 stopping it",
            );
        }
    }

    fn kill_ranks(&mut self) {
        if !self.is_connected() {
            let text = format!("dcrun exits; the job may go on: dcrun --attach {} follows it", self.id);
            self.finish.get_or_insert(Finish::Left(text, exit::SIGNAL_BASE + Signal::SIGINT as u8));
            return;
        }
        self.front.say_if_not_quiet("killing all ranks");
        self.tell_and_signal(SIGKILL);
    }

    fn signal_ranks(&mut self, signal: u8) {
        self.send_to_ranks(signal, false);
    }

    fn request_checkpoints(&mut self) {
        self.send_to_ranks(Signal::SIGCONT as u8, true);
    }

    fn set_horizon(&mut self, left_ns: u64) {
        self.tell(FromClient::Horizon { job: self.job, left_ns });
    }

    fn flush(&mut self) {
        self.flush_wire();
    }
}
