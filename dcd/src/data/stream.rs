//! Serves a job's streams on this node to an attached command. Output comes from the starter's output
//! connection; requests for standard input come through the daemon's loop, which has the control connection.
//! The starter bounds the data in transit: it keeps unacknowledged output and blocks its ranks when there is
//! too much.

use super::access::may_access_job;
use super::events::PeerPortEvent;
use super::receipts::OutputReceipts;
use super::serve::{PeerConnectionEnd, PeerPortContext, next_message, wait_and_do_io};
use super::tails::{OutputTails, TailWriter};
use dc_model::cluster::peer::{FETCHED_STREAMS_MAX, FromPeer, StreamEnd, ToPeer};
use dc_model::wire::{FromStarter, OutputPosition, ToStarter};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_net::{LinkConn, PeerIdentity};
use dc_node_client::{KEEP_ALIVE_INTERVAL_NS, clock};
use dc_starter::client::dc_exec_client::DcExecClient;
use dc_starter::client::{
    NodeJobDir, StarterConnectError, StarterLiveness, StarterOutputEvent, StarterOutputReader,
};
use dc_sys::mailbox::Mailbox;
use nix::poll::PollFlags;
use std::collections::{BTreeMap, VecDeque};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

/// First and longest interval between attempts to connect to a missing starter, in ns.
const CONNECT_RETRY_NS: [u64; 2] = [20_000_000, 500_000_000];

/// Limit of unanswered requests for standard input on one connection: more than the ranks of a node.
const INPUT_REQUESTS_MAX: usize = 1 << 16;

/// A client's request to attach to a job's standard streams, with the client's identity.
#[derive(Debug)]
pub(crate) struct AttachRequest {
    pub job: JobUuid,
    pub dir: PathBuf,
    pub have: Option<OutputPosition>,
    pub who: PeerIdentity,
}

#[derive(Debug)]
pub(crate) enum StreamNotice {
    InputRequest(FromStarter),
    /// Another client command has attached to the job and gets its streams.
    Replaced,
    /// The client command that took over the streams has disconnected: this one gets them again.
    Returned,
}

static NEXT_CONNECTION_NUMBER: AtomicU64 = AtomicU64::new(1);

/// Sends a detach event to the loop on drop, however the thread ends.
struct AttachmentGuard<'a> {
    serving: &'a PeerPortContext,
    job: JobUuid,
    number: u64,
}

impl Drop for AttachmentGuard<'_> {
    fn drop(&mut self) {
        self.serving.events.send(PeerPortEvent::Detach { job: self.job, number: self.number });
    }
}

struct JobStreamSession<'a> {
    conn: &'a mut LinkConn,
    request: AttachRequest,
    exec: Option<DcExecClient>,
    output: Option<(StarterOutputReader, TailWriter)>,
    tails: OutputTails,
    starter_inc: Option<u64>,
    connect_at_ns: u64,
    connect_delay_ns: u64,
    last_sent_ns: u64,
    /// Open input requests: input that answers none of them is dropped.
    input_requests: BTreeMap<(SubtaskId, Attempt), u64>,
    /// The job is here, and the peer may access its streams.
    is_allowed: bool,
    /// Another client command has taken over the job's streams.
    is_elsewhere: bool,
    /// The peer reported that the job has ended, and waits for [`ToPeer::NoMoreOutput`].
    job_ended: bool,
    /// This connection's number, which distinguishes its output receipts from those of other connections.
    number: u64,
    receipts: OutputReceipts,
    /// The final frames of output streams that were sent and are not acknowledged yet, each with its end position.
    unacknowledged: VecDeque<(OutputPosition, StreamEnd)>,
    /// Output receipts still to be sent before [`ToPeer::NoMoreOutput`]; `None` unless that message is due.
    unsent_receipts: Option<Vec<StreamEnd>>,
}

pub(super) fn serve_job_streams(
    conn: &mut LinkConn,
    request: AttachRequest,
    serving: &PeerPortContext,
) -> Result<(), PeerConnectionEnd> {
    let mailbox = Mailbox::new()
        .map_err(|error| PeerConnectionEnd::Refused(format!("no descriptor is left: {error}")))?;
    let now = clock::boottime_ns();
    let (connect_delay_ns, job) = (CONNECT_RETRY_NS[0], request.job);
    let (number, mut registered) = (NEXT_CONNECTION_NUMBER.fetch_add(1, Ordering::Relaxed), None);
    let mut stream = JobStreamSession {
        conn,
        request,
        exec: serving.exec.clone(),
        output: None,
        tails: serving.tails.clone(),
        starter_inc: None,
        connect_at_ns: now,
        connect_delay_ns,
        last_sent_ns: now,
        input_requests: BTreeMap::new(),
        is_allowed: false,
        is_elsewhere: false,
        job_ended: false,
        number,
        receipts: serving.receipts.clone(),
        unacknowledged: VecDeque::new(),
        unsent_receipts: None,
    };
    loop {
        stream.connect_if_due(clock::boottime_ns())?;
        // Only after the access check, as it takes the streams from the command attached so far.
        if stream.is_allowed && registered.is_none() {
            registered = Some(AttachmentGuard { serving, job, number });
            serving.events.send(PeerPortEvent::Attach { job, number, to: mailbox.clone() });
        }
        stream.forward_output()?;
        stream.send_receipts()?;
        for notice in mailbox.take() {
            match notice {
                StreamNotice::InputRequest(want) => stream.forward_input_request(want)?,
                StreamNotice::Replaced => stream.on_replaced()?,
                StreamNotice::Returned => {
                    stream.is_elsewhere = false;
                    stream.reset_connect_delay();
                }
            }
        }
        while let Some(message) = next_message(stream.conn)? {
            match message {
                FromPeer::AckOutput { at: request } => stream.on_output_acknowledged(request),
                FromPeer::Input(input) => {
                    if stream.take_input_request(&input) {
                        serving.events.send(PeerPortEvent::Input { job, input });
                    }
                }
                FromPeer::JobEnded => {
                    stream.job_ended = true;
                    stream.reset_connect_delay();
                }
                FromPeer::KeepAlive => {}
                FromPeer::Attach { .. } => {
                    return Err(PeerConnectionEnd::Refused("it is attached already".to_owned()));
                }
            }
        }
        stream.wait(&mailbox)?;
    }
}

impl JobStreamSession<'_> {
    fn send(&mut self, message: &ToPeer) -> Result<(), PeerConnectionEnd> {
        let now = clock::boottime_ns();
        self.last_sent_ns = now;
        self.conn
            .send(message.kind(), &message.body())
            .map_err(|error| PeerConnectionEnd::Refused(error.to_string()))?;
        Ok(self.conn.on_writable(now)?)
    }

    fn forward_input_request(&mut self, want: FromStarter) -> Result<(), PeerConnectionEnd> {
        if let FromStarter::WantInput { subtask, attempt, at, .. } = &want {
            if self.input_requests.len() == INPUT_REQUESTS_MAX {
                self.input_requests.pop_first();
            }
            self.input_requests.insert((*subtask, *attempt), *at);
        }
        self.send(&ToPeer::WantInput(want))
    }

    /// Returns whether this standard input answers a rank's open request, and removes that request if so.
    fn take_input_request(&mut self, input: &ToStarter) -> bool {
        let ToStarter::Input { subtask, attempt, at, .. } = input else { return false };
        let key = (*subtask, *attempt);
        let is_wanted = self.input_requests.get(&key) == Some(at);
        if is_wanted {
            self.input_requests.remove(&key);
        }
        is_wanted
    }

    fn on_replaced(&mut self) -> Result<(), PeerConnectionEnd> {
        (self.is_elsewhere, self.output) = (true, None);
        self.input_requests.clear();
        self.send(&ToPeer::Superseded)
    }

    fn reset_connect_delay(&mut self) {
        (self.connect_at_ns, self.connect_delay_ns) = (clock::boottime_ns(), CONNECT_RETRY_NS[0]);
    }

    /// Connects to the job's starter for its output, if not connected and the retry delay has passed.
    fn connect_if_due(&mut self, now: u64) -> Result<(), PeerConnectionEnd> {
        if now.saturating_sub(self.last_sent_ns) >= KEEP_ALIVE_INTERVAL_NS {
            self.send(&ToPeer::KeepAlive)?;
        }
        if self.output.is_some() || self.is_elsewhere || now < self.connect_at_ns {
            return Ok(());
        }
        self.connect_at_ns = now.saturating_add(self.connect_delay_ns);
        self.connect_delay_ns = (self.connect_delay_ns * 2).min(CONNECT_RETRY_NS[1]);
        if !self.request.dir.exists() {
            return self.on_no_starter();
        }
        if !may_access_job(&self.request.who, &self.request.dir, self.exec.is_some()) {
            return Err(PeerConnectionEnd::Refused("the job is another user's".to_owned()));
        }
        if !std::mem::replace(&mut self.is_allowed, true) {
            // Register first, so that the command attached so far stops reading: otherwise both would take
            // the output from each other for a while.
            self.connect_at_ns = now;
            return Ok(());
        }
        let Some(job_dir) = self.job_dir() else { return self.on_no_starter() };
        match job_dir.connect() {
            Ok(socket) => {
                let tail = self.tails.writer_for_command(&job_dir);
                self.output = Some((StarterOutputReader::from_socket(socket, self.request.have), tail));
                self.connect_delay_ns = CONNECT_RETRY_NS[0];
                Ok(())
            }
            // A starter closes its connections a moment before it ends.
            Err(StarterConnectError::Dead { .. } | StarterConnectError::NotReady { .. })
                if self.job_ended =>
            {
                match job_dir.liveness() {
                    Ok(StarterLiveness::Dead | StarterLiveness::Absent) => self.on_no_starter(),
                    Ok(StarterLiveness::Alive) | Err(_) => Ok(()),
                }
            }
            Err(StarterConnectError::Dead { .. } | StarterConnectError::NotReady { .. }) => Ok(()),
            Err(error) => Err(PeerConnectionEnd::Refused(error.to_string())),
        }
    }

    fn job_dir(&self) -> Option<NodeJobDir> {
        NodeJobDir::from_existing(self.request.job, self.request.dir.clone(), self.exec.as_ref()).ok()
    }

    /// Handles a job that has no starter here. Until the job has ended one may still appear.
    fn on_no_starter(&mut self) -> Result<(), PeerConnectionEnd> {
        if std::mem::take(&mut self.job_ended) {
            self.unsent_receipts = Some(self.receipts.fetched_by_others(self.request.job, self.number));
        }
        Ok(())
    }

    /// Sends the pending output receipts as long as the peer reads them, then [`ToPeer::NoMoreOutput`].
    fn send_receipts(&mut self) -> Result<(), PeerConnectionEnd> {
        while !self.conn.session().is_congested()
            && let Some(mut receipts) = self.unsent_receipts.take()
        {
            if receipts.is_empty() {
                return self.send(&ToPeer::NoMoreOutput);
            }
            self.send(&ToPeer::Fetched(
                receipts.split_off(receipts.len().saturating_sub(FETCHED_STREAMS_MAX)),
            ))?;
            self.unsent_receipts = Some(receipts);
        }
        Ok(())
    }

    /// Forwards the starter's output as long as the peer reads it.
    fn forward_output(&mut self) -> Result<(), PeerConnectionEnd> {
        while !self.conn.session().is_congested() {
            let Some((output, tail)) = &mut self.output else { return Ok(()) };
            match output.next_event() {
                Ok(None) => return Ok(()),
                Ok(Some(StarterOutputEvent::StartOffset(at))) => {
                    tail.start_at(at);
                    self.starter_inc = Some(at.starter_incarnation);
                    // The starter sends these frames again.
                    self.unacknowledged.retain(|(end, _)| {
                        end.starter_incarnation != at.starter_incarnation || end.offset <= at.offset
                    });
                    self.send(&ToPeer::OutputStart(at))?;
                }
                Ok(Some(StarterOutputEvent::Frame { frame, end })) => {
                    tail.push(&frame, end);
                    if let Some(starter_incarnation) = self.starter_inc.filter(|_| frame.is_last) {
                        self.unacknowledged.push_back((
                            OutputPosition { starter_incarnation, offset: end },
                            (&frame).into(),
                        ));
                    }
                    self.send(&ToPeer::Output { end, frame })?;
                }
                Err(_) => {
                    self.output = None;
                    self.reset_connect_delay();
                }
            }
        }
        Ok(())
    }

    fn on_output_acknowledged(&mut self, at: OutputPosition) {
        self.request.have = Some(at);
        while let Some((sent, end)) = self.unacknowledged.front().copied()
            && (sent.starter_incarnation, sent.offset) <= (at.starter_incarnation, at.offset)
        {
            self.unacknowledged.pop_front();
            self.receipts.add(self.request.job, self.number, end);
        }
        if let Some((output, _)) =
            self.output.as_mut().filter(|_| self.starter_inc == Some(at.starter_incarnation))
        {
            output.ack(at.offset);
        }
    }

    fn wait(&mut self, mailbox: &Mailbox<StreamNotice>) -> Result<(), PeerConnectionEnd> {
        let is_congested = self.conn.session().is_congested();
        let mut until = self.last_sent_ns.saturating_add(KEEP_ALIVE_INTERVAL_NS);
        let mut others = vec![(mailbox.as_fd(), PollFlags::POLLIN)];
        match &self.output {
            None => until = until.min(self.connect_at_ns),
            Some((output, _)) => {
                let mut flags = PollFlags::empty();
                flags.set(PollFlags::POLLIN, output.want_read() && !is_congested);
                flags.set(PollFlags::POLLOUT, output.want_write());
                others.push((output.as_fd(), flags));
            }
        }
        wait_and_do_io(self.conn, &mut others, Some(until))?;
        let flags = others.get(1).map_or(PollFlags::empty(), |(_, flags)| *flags);
        if let Some((output, _)) = &mut self.output {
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
