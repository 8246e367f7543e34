//! The connection to the scheduler while a job is followed. While it is lost, messages are queued, and the
//! scheduler is dialled with growing pauses.

use super::follow::{Finish, Follower, Notice};
use super::{ClusterError, Wire};
use dc_model::cluster::ToClient;
use dc_model::cluster::client::FromClient;
use std::sync::Arc;

const MS: u64 = 1_000_000;
/// How long a lost scheduler is dialled if it is private, or if the job is to stop or has ended. Else there is no limit.
const PATIENCE_NS: u64 = 60_000 * MS;
/// Pause between two tries: the first, and the longest.
const PAUSE_MIN_NS: u64 = 100 * MS;
const PAUSE_MAX_NS: u64 = 5_000 * MS;
/// Shorter losses are not reported: the scheduler may just be restarting.
const TOLD_AFTER_NS: u64 = 2_000 * MS;

#[derive(Debug)]
struct Lost {
    since_ns: u64,
    why: String,
    again_ns: u64,
    pause_ns: u64,
    dialling: bool,
    told: bool,
}

/// The connection, or the state of its loss.
pub struct Connection {
    wire: Option<Wire>,
    lost: Option<Lost>,
    /// Whether [`PATIENCE_NS`] applies.
    pub gives_up: bool,
    /// Messages that could not be sent yet.
    unsaid: Vec<FromClient>,
}

impl Connection {
    #[must_use]
    pub fn up(wire: Wire) -> Self {
        Self { wire: Some(wire), lost: None, gives_up: false, unsaid: Vec::new() }
    }

    /// The wire, while it is up.
    #[must_use]
    pub fn wire(&self) -> Option<&Wire> {
        self.wire.as_ref()
    }

    /// Sends a message now, or when the connection is up again.
    pub fn send(&mut self, message: FromClient) {
        let Some(wire) = &mut self.wire else { return self.unsaid.push(message) };
        if wire.send(&message).is_err() {
            // The outbox is full or the connection is failing: sent after the next turn or on a new
            // connection.
            self.unsaid.push(message);
        }
    }

    /// Sends queued messages, as far as possible.
    pub fn flush(&mut self) {
        let Some(wire) = &mut self.wire else { return };
        let unsaid = std::mem::take(&mut self.unsaid);
        let mut unsaid = unsaid.into_iter();
        for message in unsaid.by_ref() {
            if wire.send(&message).is_err() {
                self.unsaid.push(message);
                break;
            }
        }
        self.unsaid.extend(unsaid);
    }

    /// When the connection needs attention next.
    #[must_use]
    pub fn due_ns(&self, now_ns: u64) -> Option<u64> {
        let lost = self.lost.as_ref()?;
        let told = (!lost.told).then_some(lost.since_ns + TOLD_AFTER_NS);
        let again = (!lost.dialling).then_some(lost.again_ns.max(now_ns));
        [told, again, self.gives_up.then_some(lost.since_ns + PATIENCE_NS)].into_iter().flatten().min()
    }

    /// Closes the connection, and does not dial again.
    pub fn close(&mut self) {
        self.wire.take().into_iter().for_each(Wire::close);
        self.lost = None;
    }
}

impl Follower {
    /// Handles all messages from the scheduler, and sends queued ones.
    pub(super) fn on_wire(&mut self) {
        self.connection.flush();
        let Some(wire) = &mut self.connection.wire else { return };
        let mut messages = Vec::new();
        let turned = wire.turn(&mut messages);
        for message in messages {
            self.on_message(message);
        }
        if let Err(error) = turned {
            self.on_lost(&error);
        }
    }

    /// Sends queued messages, as far as possible.
    pub(super) fn flush_wire(&mut self) {
        self.connection.flush();
        if let Some(wire) = &mut self.connection.wire
            && let Err(error) = wire.flush()
        {
            self.on_lost(&error);
        }
    }

    fn on_lost(&mut self, error: &ClusterError) {
        self.connection.wire = None;
        self.connection.gives_up |= self.target.is_private;
        if !error.may_pass() {
            self.finish.get_or_insert_with(|| leave(self.id, error));
            return;
        }
        let now_ns = self.front.now_ns();
        self.connection.lost.get_or_insert(Lost {
            since_ns: now_ns,
            why: error.to_string(),
            again_ns: now_ns,
            pause_ns: PAUSE_MIN_NS,
            dialling: false,
            told: false,
        });
    }

    /// Does what is due for a lost connection.
    pub(super) fn look_for_scheduler(&mut self) {
        let now_ns = self.front.now_ns();
        let Some(lost) = &mut self.connection.lost else { return };
        if self.connection.gives_up && now_ns >= lost.since_ns + PATIENCE_NS {
            let text = format!(
                "{}, for {} s now; the job may go on without dcrun: when the scheduler is back, dcrun --attach {} follows it",
                lost.why,
                (now_ns - lost.since_ns) / 1_000_000_000,
                self.id
            );
            self.finish.get_or_insert(Finish::Left(text, dc_model::exit::DC_ERROR));
            return;
        }
        if !lost.told && now_ns >= lost.since_ns + TOLD_AFTER_NS {
            lost.told = true;
            let text = format!("{}; reconnecting, the job continues meanwhile", lost.why);
            self.front.say_if_not_quiet(text);
            return;
        }
        if !lost.dialling && now_ns >= lost.again_ns {
            lost.dialling = true;
            let (target, told) = (Arc::clone(&self.target), self.mailbox.clone());
            let thread = std::thread::Builder::new().name("dial".to_owned());
            let dial = move || told.push(Notice::Dialled(Box::new(Wire::dial(&target))));
            if thread.spawn(dial).is_err() {
                lost.dialling = false;
                lost.again_ns = now_ns + lost.pause_ns;
            }
        }
    }

    /// The scheduler was dialled again.
    pub(super) fn on_dialled(&mut self, dialled: Result<Wire, ClusterError>) {
        let now_ns = self.front.now_ns();
        let Some(lost) = &mut self.connection.lost else { return };
        lost.dialling = false;
        match dialled {
            // A private scheduler is never restarted.
            Err(error) if self.target.is_private && error.is_absent() => {
                let text = "the job's scheduler has ended, and the job with it: it was killed, or the allocation is over";
                self.finish.get_or_insert(Finish::Left(text.to_owned(), dc_model::exit::DC_ERROR));
            }
            Err(error) if error.may_pass() => {
                lost.why = error.to_string();
                lost.again_ns = now_ns + lost.pause_ns;
                lost.pause_ns = (lost.pause_ns * 2).min(PAUSE_MAX_NS);
            }
            Err(error) => self.finish = Some(leave(self.id, &error)),
            Ok(wire) => {
                let told = lost.told;
                self.connection.wire = Some(wire);
                self.axis.on_connected();
                self.connection.lost = None;
                // Sent first: the job is followed from the last decision that was taken in.
                self.attach_request = self.request();
                let (request, job, after) = (self.attach_request, self.which(), self.front.job.seq());
                self.connection.unsaid.insert(0, FromClient::Attach { request, job, after });
                self.coming.clear();
                self.came_seq = self.front.job.seq();
                if told {
                    self.front.say_if_not_quiet("reconnected to the scheduler");
                }
            }
        }
    }

    /// Whether the scheduler can be reached now.
    pub(super) fn is_connected(&self) -> bool {
        self.connection.wire.is_some()
    }
}

fn leave(id: u64, error: &ClusterError) -> Finish {
    Finish::Left(
        format!("{error}; the job may go on without dcrun: dcrun --attach {id} follows it"),
        dc_model::exit::DC_ERROR,
    )
}

/// Whether a message is about this job.
#[must_use]
pub fn is_about(message: &ToClient, job: dc_model::JobUuid) -> bool {
    match message {
        ToClient::Records { job: of, .. }
        | ToClient::Report { job: of, .. }
        | ToClient::Merge { job: of }
        | ToClient::Progress { job: of, .. }
        | ToClient::Ended { job: of, .. } => *of == job,
        _ => true,
    }
}
