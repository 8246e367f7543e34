//! Serves a job's streams on this node to an attached command. Output comes from the starter's output
//! connection; requests for standard input come through the daemon's loop, which has the control connection.
//! The starter bounds the data in transit: it keeps unacknowledged output and blocks its ranks when there is
//! too much.

use super::access::may_have;
use super::events::PortEvent;
use super::mailbox::Mailbox;
use super::receipts::OutputReceipts;
use super::serve::{Over, Serving, next, wait};
use dc_model::cluster::peer::{FETCHED_MAX, FromPeer, StreamEnd, ToPeer};
use dc_model::wire::{FromStarter, OutputAt, ToStarter};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_net::{Conn, Identity};
use dc_node_client::{ALIVE_NS, clock};
use dc_starter::client::privileged::Privileged;
use dc_starter::client::{ConnectError, JobDir, Life, OutputEvent, OutputReader};
use nix::poll::PollFlags;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

/// First and longest interval between attempts to connect to a missing starter, in ns.
const LOOK_NS: [u64; 2] = [20_000_000, 500_000_000];

/// Limit of open input requests: more than the ranks of a node.
const WANTED_MAX: usize = 1 << 16;

/// A command's request to attach, and its identity.
#[derive(Debug)]
pub(crate) struct Attached {
    pub job: JobUuid,
    pub dir: PathBuf,
    pub have: Option<OutputAt>,
    pub who: Identity,
}

#[derive(Debug)]
pub(crate) enum ToStream {
    Want(FromStarter),
    /// Another command has attached to the job and gets its streams.
    Replaced,
    /// The other command has disconnected: this one gets the streams again.
    Returned,
}

static NUMBERS: AtomicU64 = AtomicU64::new(1);

/// Sends a detach event to the loop on drop, however the thread ends.
struct Registered<'a> {
    serving: &'a Serving,
    job: JobUuid,
    number: u64,
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.serving.events.send(PortEvent::Detach { job: self.job, number: self.number });
    }
}

struct Stream<'a> {
    conn: &'a mut Conn,
    at: Attached,
    exec: Option<Privileged>,
    output: Option<OutputReader>,
    starter_inc: Option<u64>,
    look_at_ns: u64,
    look_ns: u64,
    said_ns: u64,
    /// Open input requests: input that answers none of them is dropped.
    wanted: BTreeMap<(SubtaskId, Attempt), u64>,
    /// The job is here, and the peer may access its streams.
    is_allowed: bool,
    /// Another command has the streams.
    is_elsewhere: bool,
    /// The peer reported that the job has ended, and waits for [`ToPeer::Nothing`].
    job_ended: bool,
    /// Distinguishes this connection's receipts from those of others.
    number: u64,
    receipts: OutputReceipts,
    /// Last frames that were sent and are not acknowledged yet, each with its end.
    unacknowledged: VecDeque<(OutputAt, StreamEnd)>,
    /// Receipts still to be sent before [`ToPeer::Nothing`]; `None` unless that is due.
    unsent_receipts: Option<Vec<StreamEnd>>,
}

pub(super) fn serve(conn: &mut Conn, at: Attached, serving: &Serving) -> Result<(), Over> {
    let mailbox = Mailbox::new().map_err(|error| Over::Refused(format!("no descriptor is left: {error}")))?;
    let now = clock::boottime_ns();
    let (look_ns, job) = (LOOK_NS[0], at.job);
    let (number, mut registered) = (NUMBERS.fetch_add(1, Ordering::Relaxed), None);
    let mut stream = Stream {
        conn,
        at,
        exec: serving.exec.clone(),
        output: None,
        starter_inc: None,
        look_at_ns: now,
        look_ns,
        said_ns: now,
        wanted: BTreeMap::new(),
        is_allowed: false,
        is_elsewhere: false,
        job_ended: false,
        number,
        receipts: serving.receipts.clone(),
        unacknowledged: VecDeque::new(),
        unsent_receipts: None,
    };
    loop {
        stream.look(clock::boottime_ns())?;
        // Only after the access check, as it takes the streams from the command attached so far.
        if stream.is_allowed && registered.is_none() {
            registered = Some(Registered { serving, job, number });
            serving.events.send(PortEvent::Attach { job, number, to: mailbox.clone() });
        }
        stream.pass_output()?;
        stream.pass_receipts()?;
        for came in mailbox.take() {
            match came {
                ToStream::Want(want) => stream.want(want)?,
                ToStream::Replaced => stream.on_replaced()?,
                ToStream::Returned => {
                    stream.is_elsewhere = false;
                    stream.look_soon();
                }
            }
        }
        while let Some(message) = next(stream.conn)? {
            match message {
                FromPeer::Taken { at } => stream.on_taken(at),
                FromPeer::Input(input) => {
                    if stream.is_wanted(&input) {
                        serving.events.send(PortEvent::Input { job, input });
                    }
                }
                FromPeer::JobEnded => {
                    stream.job_ended = true;
                    stream.look_soon();
                }
                FromPeer::Alive => {}
                FromPeer::Attach { .. } => return Err(Over::Refused("it is attached already".to_owned())),
            }
        }
        stream.wait(&mailbox)?;
    }
}

impl Stream<'_> {
    fn say(&mut self, message: &ToPeer) -> Result<(), Over> {
        let now = clock::boottime_ns();
        self.said_ns = now;
        self.conn.send(message.kind(), &message.body()).map_err(|error| Over::Refused(error.to_string()))?;
        Ok(self.conn.on_writable(now)?)
    }

    fn want(&mut self, want: FromStarter) -> Result<(), Over> {
        if let FromStarter::WantInput { subtask, attempt, at, .. } = &want {
            if self.wanted.len() == WANTED_MAX {
                self.wanted.pop_first();
            }
            self.wanted.insert((*subtask, *attempt), *at);
        }
        self.say(&ToPeer::WantInput(want))
    }

    /// Whether this input answers an open request; closes the request.
    fn is_wanted(&mut self, input: &ToStarter) -> bool {
        let ToStarter::Input { subtask, attempt, at, .. } = input else { return false };
        let key = (*subtask, *attempt);
        let is_wanted = self.wanted.get(&key) == Some(at);
        if is_wanted {
            self.wanted.remove(&key);
        }
        is_wanted
    }

    fn on_replaced(&mut self) -> Result<(), Over> {
        (self.is_elsewhere, self.output) = (true, None);
        self.wanted.clear();
        self.say(&ToPeer::Elsewhere)
    }

    fn look_soon(&mut self) {
        (self.look_at_ns, self.look_ns) = (clock::boottime_ns(), LOOK_NS[0]);
    }

    /// Connects to the starter when it is time.
    fn look(&mut self, now: u64) -> Result<(), Over> {
        if now.saturating_sub(self.said_ns) >= ALIVE_NS {
            self.say(&ToPeer::Alive)?;
        }
        if self.output.is_some() || self.is_elsewhere || now < self.look_at_ns {
            return Ok(());
        }
        self.look_at_ns = now.saturating_add(self.look_ns);
        self.look_ns = (self.look_ns * 2).min(LOOK_NS[1]);
        if !self.at.dir.exists() {
            return self.on_nothing();
        }
        if !may_have(&self.at.who, &self.at.dir, self.exec.is_some()) {
            return Err(Over::Refused("the job is another user's".to_owned()));
        }
        if !std::mem::replace(&mut self.is_allowed, true) {
            // Register first, so that the command attached so far stops reading: otherwise both would take
            // the output from each other for a while.
            self.look_at_ns = now;
            return Ok(());
        }
        let Some(job_dir) = self.job_dir() else { return self.on_nothing() };
        match job_dir.connect() {
            Ok(socket) => {
                self.output = Some(OutputReader::over(socket, self.at.have));
                self.look_ns = LOOK_NS[0];
                Ok(())
            }
            // A starter closes its connections a moment before it ends.
            Err(ConnectError::Dead { .. } | ConnectError::NotYet { .. }) if self.job_ended => {
                match job_dir.life() {
                    Ok(Life::Dead | Life::Absent) => self.on_nothing(),
                    Ok(Life::Alive) | Err(_) => Ok(()),
                }
            }
            Err(ConnectError::Dead { .. } | ConnectError::NotYet { .. }) => Ok(()),
            Err(error) => Err(Over::Refused(error.to_string())),
        }
    }

    fn job_dir(&self) -> Option<JobDir> {
        JobDir::of(self.at.job, self.at.dir.clone(), self.exec.as_ref()).ok()
    }

    /// Handles a job that has no starter here. Until the job has ended one may still appear.
    fn on_nothing(&mut self) -> Result<(), Over> {
        if std::mem::take(&mut self.job_ended) {
            let versions = self.conn.session().theirs();
            let reads_receipts = versions.is_some_and(|it| it.newest >= dc_model::VERSION_7);
            let receipts = reads_receipts.then(|| self.receipts.of_others(self.at.job, self.number));
            self.unsent_receipts = Some(receipts.unwrap_or_default());
        }
        Ok(())
    }

    /// Sends the receipts that are due as long as the peer reads them, then [`ToPeer::Nothing`].
    fn pass_receipts(&mut self) -> Result<(), Over> {
        while !self.conn.session().is_congested()
            && let Some(mut receipts) = self.unsent_receipts.take()
        {
            if receipts.is_empty() {
                return self.say(&ToPeer::Nothing);
            }
            self.say(&ToPeer::Fetched(receipts.split_off(receipts.len().saturating_sub(FETCHED_MAX))))?;
            self.unsent_receipts = Some(receipts);
        }
        Ok(())
    }

    /// Forwards the starter's output as long as the peer reads it.
    fn pass_output(&mut self) -> Result<(), Over> {
        while !self.conn.session().is_congested() {
            let Some(output) = &mut self.output else { return Ok(()) };
            match output.next_event() {
                Ok(None) => return Ok(()),
                Ok(Some(OutputEvent::From(at))) => {
                    self.starter_inc = Some(at.starter_inc);
                    // The starter sends these frames again.
                    self.unacknowledged
                        .retain(|(end, _)| end.starter_inc != at.starter_inc || end.offset <= at.offset);
                    self.say(&ToPeer::From(at))?;
                }
                Ok(Some(OutputEvent::Frame { frame, end })) => {
                    if let Some(starter_inc) = self.starter_inc.filter(|_| frame.last) {
                        self.unacknowledged
                            .push_back((OutputAt { starter_inc, offset: end }, (&frame).into()));
                    }
                    self.say(&ToPeer::Output { end, frame })?;
                }
                Err(_) => {
                    self.output = None;
                    self.look_soon();
                }
            }
        }
        Ok(())
    }

    fn on_taken(&mut self, at: OutputAt) {
        self.at.have = Some(at);
        while let Some((sent, end)) = self.unacknowledged.front().copied()
            && (sent.starter_inc, sent.offset) <= (at.starter_inc, at.offset)
        {
            self.unacknowledged.pop_front();
            self.receipts.add(self.at.job, self.number, end);
        }
        if let Some(output) = self.output.as_mut().filter(|_| self.starter_inc == Some(at.starter_inc)) {
            output.ack(at.offset);
        }
    }

    fn wait(&mut self, mailbox: &Mailbox<ToStream>) -> Result<(), Over> {
        let is_congested = self.conn.session().is_congested();
        let mut until = self.said_ns.saturating_add(ALIVE_NS);
        let mut others = vec![(mailbox.as_fd(), PollFlags::POLLIN)];
        match &self.output {
            None => until = until.min(self.look_at_ns),
            Some(output) => {
                let mut flags = PollFlags::empty();
                flags.set(PollFlags::POLLIN, output.want_read() && !is_congested);
                flags.set(PollFlags::POLLOUT, output.want_write());
                others.push((output.as_fd(), flags));
            }
        }
        wait(self.conn, &mut others, Some(until))?;
        let flags = others.get(1).map_or(PollFlags::empty(), |(_, flags)| *flags);
        if let Some(output) = &mut self.output {
            if flags.contains(PollFlags::POLLOUT) {
                output.on_writable();
            }
            if flags.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
                output.on_readable();
            }
        }
        Ok(())
    }
}
