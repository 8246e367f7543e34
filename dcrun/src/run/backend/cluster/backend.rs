//! The [`Backend`] for a cluster job: follows the scheduler's records, and fetches output and results from the nodes.
//! `handlers.rs` handles updates, `results.rs` prepares the merge, `job_directory.rs` keeps the job's files.

use super::descriptors;
use super::home::Home;
use crate::run::backend::journal;
use crate::run::event_loop::{Backend, Drain, Due, Finish, Left, Results, Verdict};
use crate::run::ui::reporter::{Driver, FollowerRole, Front};
use dc_client::Target;
use dc_client::fetch::NodeList;
use dc_client::follow::Follower;
use dc_client::mailbox::Mailbox;
use dc_client::nodes::Reach;
use dc_client::output::{self, Streams};
use dc_merge::Part;
use dc_model::cluster::client::{FromClient, WhichJob};
use dc_model::job::Warning;
use dc_model::shell::quoted;
use dc_model::wire::{FromStarter, ToStarter};
use dc_model::{Attempt, StopReason, SubtaskId, exit};
use dcsched_core::job::JobPhase;
use nix::poll::{PollFd, PollFlags};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;

/// How often the scheduler is asked which nodes are alive, after the job's end.
const ASK_NODES_NS: u64 = 1_000_000_000;

/// A message from another thread to the cluster back end.
pub enum Notice {
    Streams(output::Told),
    /// From the journal of the job's own directory.
    Journal(journal::Told),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Merging {
    No,
    Due,
    Under,
    /// The merge has ended, and this verdict was sent to the scheduler.
    Ended(Verdict),
}

pub struct Parts {
    pub follower: Follower,
    pub target: Arc<Target>,
    pub reach: Arc<dyn Reach>,
    pub mailbox: Mailbox<Notice>,
    pub id: u64,
    /// Where results are copied to.
    pub results_dir: PathBuf,
    /// Whether the user named `results_dir`.
    pub named_spool: bool,
    /// The job's own directory, which already holds the results.
    pub home: Option<crate::run::prepare::Home>,
    /// How many of a rank's two output streams go to dcrun.
    pub streams: i8,
    /// Whether ranks may ask for standard input.
    pub has_input: bool,
    pub role: FollowerRole,
}

pub struct Remote {
    pub(super) front: Front,
    pub(super) follower: Follower,
    pub(super) target: Arc<Target>,
    pub(super) id: u64,
    pub(super) results_dir: PathBuf,
    pub(super) named_spool: bool,
    pub(super) home: Option<Home>,
    mailbox: Mailbox<Notice>,

    pub(super) asked_at_ns: u64,
    /// The job's pending reason, as last printed.
    pub(super) waits: Option<String>,
    /// Consecutive scheduler replies showing that the remaining nodes cannot run the job.
    pub(super) stranded: u32,
    pub(super) has_checkpoints: bool,
    /// Reports, with their nodes, about attempts whose launch record has not arrived yet.
    pub(super) early: BTreeMap<(SubtaskId, Attempt), Vec<(u32, FromStarter)>>,

    pub(super) reach: Arc<dyn Reach>,
    pub(super) streams: Streams,
    /// Whether every node is asked for output, including nodes listed later, because this process missed launches.
    pub(super) asks_nodes: bool,
    /// Whether ranks' output comes here at all.
    pub(super) has_output: bool,
    /// Whether the user was told that dcrun is waiting for the ended job's output, and that Ctrl-C ends the wait.
    pub(super) has_told_waits: bool,
    pub(super) has_missed: bool,
    /// The original limits of open files, if dcrun has raised them.
    files_max: Option<(u64, u64)>,
    /// The node of each rank that reads stdin.
    pub(super) takers: BTreeMap<SubtaskId, u32>,

    pub(super) merging: Merging,
    pub(super) nodes: NodeList,
    /// Whether lost results are being, or have been, computed again.
    pub(super) has_recomputed: bool,
    /// How dcrun will exit, once that is known.
    pub(super) finish: Option<Finish>,
    /// Whether the job has ended.
    is_closed: bool,
}

impl Remote {
    /// Creates the back end and starts its threads.
    pub fn new(mut front: Front, parts: Parts) -> io::Result<Self> {
        let Parts { follower, target, reach, mailbox, id, results_dir, named_spool, home, .. } = parts;
        let Parts { streams, has_input, role, .. } = parts;
        let has_submitted = role == FollowerRole::Owner;
        front.role = role;
        let files_max = descriptors::raise();
        let (ours, consoles) = std::os::unix::net::UnixStream::pair()?;
        front.attach(consoles);
        let (job, is_gang) = (front.record.uuid, front.job.spec().is_gang());
        let plan = output::Plan {
            job,
            streams,
            has_input,
            is_gang,
            room: descriptors::room(),
            has_submitted,
            may_have_run_before: home.is_some(),
        };
        let told = mailbox.clone();
        let streams =
            Streams::start(Arc::clone(&reach), plan, ours, move |what| told.push(Notice::Streams(what)))?;
        let remote = Self {
            front,
            follower,
            target,
            id,
            results_dir,
            named_spool,
            home: home.map(|home| Home::open(home, mailbox.clone())).transpose()?,
            mailbox,
            asked_at_ns: 0,
            waits: None,
            stranded: 0,
            has_checkpoints: false,
            reach,
            streams,
            has_output: plan.streams > 0,
            asks_nodes: !has_submitted && plan.streams > 0,
            has_told_waits: false,
            has_missed: false,
            files_max,
            takers: BTreeMap::new(),
            early: BTreeMap::new(),
            merging: Merging::No,
            nodes: NodeList::default(),
            has_recomputed: false,
            finish: None,
            is_closed: false,
        };
        remote.ask_nodes(remote.front.job.nodes());
        Ok(remote)
    }

    /// How requests to the scheduler identify this job.
    pub(super) fn which(&self) -> WhichJob {
        WhichJob::Uuid(self.front.record.uuid)
    }

    /// Whether the job needs this dcrun. A watcher stays passive until the merge: while it is stopped or blocked, the
    /// scheduler must not wait for it.
    fn is_needed(&self) -> bool {
        match self.front.job.durable().phase {
            JobPhase::Ended(_) => false,
            JobPhase::Merging => self.front.role != FollowerRole::StepWatcher,
            _ => !self.front.role.only_watches(),
        }
    }

    fn take_in(&mut self) {
        let mut notices = Vec::new();
        self.mailbox.drain(&mut notices);
        for notice in notices {
            match notice {
                Notice::Streams(told) => self.on_streams(told),
                Notice::Journal(told) => self.on_journal(told),
            }
        }
        for update in self.follower.turn() {
            self.on_update(update);
        }
    }

    /// Sends stdin to the ranks that are waiting for it.
    fn serve_input(&mut self) {
        let (Some(input), streams, takers) = (&mut self.front.input, &self.streams, &self.takers) else {
            return;
        };
        input.serve(|message| {
            if let ToStarter::Input { subtask, .. } = message
                && let Some(node) = takers.get(subtask)
            {
                streams.send(*node, message);
            }
            true
        });
    }

    fn send_to_ranks(&mut self, signal: u8, wants_checkpoint: bool) {
        self.follower.signal(signal, false, wants_checkpoint);
    }

    pub(super) fn send_verdict(&mut self, verdict: Verdict) {
        let job = self.front.record.uuid;
        let is_old = self.follower.version().is_some_and(|version| version < dc_model::VERSION_6);
        self.follower.send(|_| match verdict {
            Verdict::Merged(status) => FromClient::Merged { job, status },
            Verdict::Refused(_) if is_old => FromClient::Merged { job, status: exit::DC_ERROR },
            Verdict::Refused(subtasks) => FromClient::ResultsRefused { job, subtasks },
            Verdict::Lost(subtasks) => FromClient::ResultsLost { job, subtasks },
        });
    }
}

impl Backend for Remote {
    fn turn(&mut self) -> Option<Due> {
        self.take_in();
        self.serve_input();
        self.ask_how_it_stands();
        if let Some(status) = self.front.leaves_with {
            let farewell = self.front.role.farewell(self.id);
            self.finish.get_or_insert(Finish::Abandoned(farewell, crate::error::outward(status)));
        } else if self.is_needed() {
            self.follower.offer_merge();
        }
        self.follower.flush();
        if let Some(finish) = self.finish.take() {
            return Some(Due::Finish(finish));
        }
        (self.merging == Merging::Due).then(|| {
            self.merging = Merging::Under;
            Due::Merge
        })
    }

    fn interest<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) -> Option<u64> {
        let (connection, timeout) = self.follower.interest();
        fds.extend([connection, PollFd::new(self.mailbox.as_fd(), PollFlags::POLLIN)]);
        Some(self.front.now_ns().saturating_add(timeout.as_nanos() as u64))
    }

    fn results(&mut self, parts: &[Part]) -> Results {
        match &self.home {
            Some(home) => Results::In(home.dir().clone()),
            None => self.fetched(parts),
        }
    }

    fn files_max(&self) -> Option<(u64, u64)> {
        self.files_max
    }

    fn reach(&self) -> Option<Arc<dyn Reach>> {
        Some(Arc::clone(&self.reach))
    }

    /// An older scheduler would leave an MPI job waiting for its merge.
    fn recomputes_results(&mut self) -> bool {
        !self.front.job.spec().is_gang() || self.follower.version().is_none_or(|it| it >= dc_model::VERSION_7)
    }

    fn on_merged(&mut self, verdict: Verdict) {
        let is_lost = matches!(verdict, Verdict::Lost(_));
        self.has_recomputed |= is_lost;
        self.merging = if is_lost { Merging::No } else { Merging::Ended(verdict.clone()) };
        self.send_verdict(verdict);
    }

    fn resume_command(&self) -> String {
        match &self.home {
            Some(home) if self.front.view.continues => {
                format!("dcrun --continue {}", quoted(home.dir().path()))
            }
            Some(home) => format!("dcrun --resume {}", quoted(home.dir().path())),
            None => format!("dcrun --resume {}", self.id),
        }
    }

    fn list_command(&self) -> String {
        format!("dcqueue -s {}", self.id)
    }

    fn close(&mut self, _: u8) {
        self.streams.job_ended();
        self.follower.limit_patience();
        (self.is_closed, self.asked_at_ns) = (true, self.front.now_ns());
    }

    /// Waits for the nodes' output as long as the scheduler reports them alive.
    fn drain(&mut self) -> Drain {
        let now_ns = self.front.now_ns();
        if now_ns >= self.asked_at_ns + ASK_NODES_NS && self.follower.is_connected() {
            self.asked_at_ns = now_ns;
            self.follower.send(|request| FromClient::ListNodes { request });
        }
        self.take_in();
        self.follower.flush();
        if matches!(self.finish.take(), Some(Finish::Abandoned(..))) && !self.follower.is_connected() {
            self.streams.blind();
        }
        let is_merging = self.merging == Merging::Under && self.front.leaves_with.is_none();
        if self.front.is_output_written() && !is_merging { Drain::Done } else { Drain::Busy }
    }

    fn has_offered_to_leave(&self) -> bool {
        self.has_told_waits
    }

    fn finish(&mut self, status: Option<u8>) -> Left {
        self.follower.close();
        self.leave_files(
            status.map(|status| if self.has_missed && status == exit::OK { exit::DC_ERROR } else { status }),
        )
    }

    fn into_front(self) -> Front {
        self.front
    }
}

impl Driver for Remote {
    fn front(&mut self) -> &mut Front {
        &mut self.front
    }

    /// Asks the scheduler to stop the job.
    fn stop(&mut self, reason: StopReason) {
        if self.is_closed {
            return;
        }
        let (reason, signal) = match reason {
            StopReason::TimeLimit => (1, 0),
            StopReason::Interrupted => (2, 0),
            StopReason::Signal(signal) => (3, signal),
            StopReason::BrokenPipe => (4, 0),
            StopReason::SubtaskFailed | StopReason::Error => (5, 0),
        };
        let job = self.which();
        self.follower.send(|request| FromClient::Stop { request, job, reason, signal });
        self.follower.limit_patience();
        if !self.follower.is_connected() {
            self.front.say(
                "cannot reach the scheduler to stop the job; Ctrl-C once more exits without stopping it",
            );
        }
    }

    fn kill_ranks(&mut self) {
        if !self.follower.is_connected() {
            let text = format!("dcrun exits; the job may go on: dcrun --attach {} follows it", self.id);
            self.finish.get_or_insert(Finish::Abandoned(text, exit::SIGNAL_BASE + Signal::SIGINT as u8));
            return;
        }
        self.front.say_if_not_quiet("killing all ranks");
        self.tell_and_signal(Signal::SIGKILL as u8);
    }

    fn signal_ranks(&mut self, signal: u8) {
        self.send_to_ranks(signal, false);
    }

    /// The scheduler sends the warning itself, even without a dcrun.
    fn warn_ranks(&mut self, _: Warning) {}

    fn request_checkpoints(&mut self) {
        self.send_to_ranks(Signal::SIGCONT as u8, true);
    }

    fn set_horizon(&mut self, left_ns: u64) {
        let job = self.front.record.uuid;
        self.follower.send(|_| FromClient::Horizon { job, left_ns });
    }

    fn flush(&mut self) {
        self.follower.flush();
    }
}
