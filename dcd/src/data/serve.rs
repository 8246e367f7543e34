//! Handles one authenticated connection: its first request decides its purpose.

use super::access::connection_limit_key;
use super::broadcast::BlobStore;
use super::copies::CopyStore;
use super::events::PeerPortEventSender;
use super::nodes::KnownNodes;
use super::receipts::OutputReceipts;
use super::requests;
use super::stream::{self, AttachRequest};
use super::tails::OutputTails;
use dc_model::cluster::peer::{FromPeer, ToPeer};
use dc_net::{LinkConn, LinkError, LinkEvent, PeerIdentity};
use dc_node_client::{KEEP_ALIVE_INTERVAL_NS, clock};
use dc_starter::client::dc_exec_client::DcExecClient;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use tracing::debug;

/// The daemon's resources that peer connections use.
#[derive(Clone, Debug)]
pub struct PeerPortContext {
    /// Where the jobs' directories are.
    pub jobs: PathBuf,
    /// The shared directory for checkpoints and results, if they are kept there.
    pub shared: Option<PathBuf>,
    pub(crate) copies: CopyStore,
    pub(crate) blobs: BlobStore,
    pub(crate) known_nodes: KnownNodes,
    pub(crate) receipts: OutputReceipts,
    pub(crate) tails: OutputTails,
    /// dc-exec, for access to other users' jobs.
    pub exec: Option<DcExecClient>,
    /// Sends messages to the daemon's loop.
    pub events: PeerPortEventSender,
}

/// Why a connection to the peer port has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerConnectionEnd {
    #[error(transparent)]
    Link(#[from] LinkError),
    /// A message that is invalid or not allowed in this state.
    #[error("it sent a message that {0}")]
    Message(#[from] dc_model::codec::DecodeError),
    /// A refusal, to be sent to the peer.
    #[error("refused: {0}")]
    Refused(String),
    #[error("ended")]
    Ended,
}

/// Serves one authenticated connection to the peer port until it ends: the main function of its thread.
pub(super) fn serve_peer_connection(mut conn: LinkConn, serving: &PeerPortContext) {
    let end = match try_serve(&mut conn, serving) {
        Ok(()) => return,
        Err(end) => end,
    };
    debug!("a peer's connection has closed: {end}");
    if let PeerConnectionEnd::Refused(text) = end {
        let refused = ToPeer::Refused { text };
        let _ = conn.send(refused.kind(), &refused.body());
        conn.session().close("");
        flush_briefly(&mut conn);
    }
}

/// Tries to send a connection's queued data, for at most a second.
fn flush_briefly(conn: &mut LinkConn) {
    let end = clock::boottime_ns().saturating_add(1_000_000_000);
    while !conn.is_finished() && clock::boottime_ns() < end {
        if conn.on_writable(clock::boottime_ns()).is_err() {
            return;
        }
        let mut fds = [PollFd::new(conn.as_fd(), PollFlags::POLLOUT)];
        let _ = poll(&mut fds, PollTimeout::from(100u8));
    }
}

fn try_serve(conn: &mut LinkConn, serving: &PeerPortContext) -> Result<(), PeerConnectionEnd> {
    let who = conn.session().identity().cloned().ok_or(PeerConnectionEnd::Ended)?;
    if let PeerIdentity::Peer(peer) = &who {
        conn.count_for_user(&connection_limit_key(peer))
            .map_err(|why| PeerConnectionEnd::Refused(why.to_string()))?;
    }
    loop {
        if let Some((kind, body)) = next_frame(conn)? {
            if requests::is_data_request(kind) {
                return requests::serve_data_requests(conn, &who, (kind, body), serving);
            }
            return match FromPeer::decode(kind, &body)? {
                FromPeer::Attach { job, received } => {
                    let dir = serving.jobs.join(job.to_string());
                    stream::serve_job_streams(conn, AttachRequest { job, dir, have: received, who }, serving)
                }
                FromPeer::KeepAlive => continue,
                FromPeer::AckOutput { .. } | FromPeer::Input(_) | FromPeer::JobEnded => {
                    Err(PeerConnectionEnd::Refused("attach to a job first".to_owned()))
                }
            };
        }
        wait_and_do_io(conn, &mut [], None)?;
    }
}

/// Returns the kind and body of the next frame from the peer, if one has arrived.
fn next_frame(conn: &mut LinkConn) -> Result<Option<(u8, Vec<u8>)>, PeerConnectionEnd> {
    match conn.next_event()? {
        None | Some(LinkEvent::Up(_)) => Ok(None),
        Some(LinkEvent::Frame { kind, body }) => Ok(Some((kind, body.to_vec()))),
        Some(LinkEvent::Ended { .. }) => Err(PeerConnectionEnd::Ended),
        Some(LinkEvent::Join(_) | LinkEvent::Joined(_)) => {
            Err(PeerConnectionEnd::Refused("joining works only at the scheduler".to_owned()))
        }
    }
}

/// Decodes the next message from the peer, if one has arrived.
pub(super) fn next_message(conn: &mut LinkConn) -> Result<Option<FromPeer>, PeerConnectionEnd> {
    match conn.next_event()? {
        None | Some(LinkEvent::Up(_)) => Ok(None),
        Some(LinkEvent::Frame { kind, body }) => Ok(Some(FromPeer::decode(kind, body)?)),
        Some(LinkEvent::Ended { .. }) => Err(PeerConnectionEnd::Ended),
        Some(LinkEvent::Join(_) | LinkEvent::Joined(_)) => {
            Err(PeerConnectionEnd::Refused("joining works only at the scheduler".to_owned()))
        }
    }
}

/// Waits until the connection or one of `others` is ready, or until `until_ns`; then does the connection's
/// I/O.
pub(super) fn wait_and_do_io(
    conn: &mut LinkConn,
    others: &mut [(BorrowedFd<'_>, PollFlags)],
    until_ns: Option<u64>,
) -> Result<(), PeerConnectionEnd> {
    let now = clock::boottime_ns();
    let deadline = [conn.deadline_ns(), until_ns].into_iter().flatten().min();
    let ms = deadline
        .map_or(KEEP_ALIVE_INTERVAL_NS, |at| at.saturating_sub(now))
        .div_ceil(1_000_000)
        .min(KEEP_ALIVE_INTERVAL_NS / 1_000_000);
    let mut flags = PollFlags::empty();
    flags.set(PollFlags::POLLIN, conn.want_read());
    flags.set(PollFlags::POLLOUT, conn.want_write());
    let ready = {
        let mut fds = vec![PollFd::new(conn.as_fd(), flags)];
        fds.extend(others.iter().map(|(fd, flags)| PollFd::new(*fd, *flags)));
        let count = poll(&mut fds, PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX)).unwrap_or(0);
        let ready: Vec<PollFlags> =
            fds.iter().map(|fd| fd.revents().filter(|_| count > 0).unwrap_or(PollFlags::empty())).collect();
        ready
    };
    for ((_, flags), ready) in others.iter_mut().zip(ready.iter().skip(1)) {
        *flags = *ready;
    }
    let now = clock::boottime_ns();
    let own = ready.first().copied().unwrap_or(PollFlags::empty());
    conn.on_tick(now)?;
    if own.intersects(PollFlags::POLLOUT | PollFlags::POLLERR) {
        conn.on_writable(now)?;
    }
    if own.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
        conn.on_readable(now)?;
    }
    Ok(())
}
