//! Validates large submissions and builds their core state in a background thread, since that is slow with a million
//! subtasks. Only the submitting client waits. Submissions are handled one at a time, to bound memory.

use super::inbox::Inbox;
use super::links::LinkId;
use super::submission::{self, Checked, Limits, Sent};
use nix::errno::Errno;
use std::os::fd::BorrowedFd;
use std::sync::mpsc::{Sender, channel};

#[derive(Debug)]
struct Work {
    link: LinkId,
    request: u64,
    limits: Limits,
    sent: Sent,
    /// Whether the job was submitted before, so that the limits on subtasks do not apply.
    is_known: bool,
}

#[derive(Debug)]
pub struct Done {
    pub link: LinkId,
    /// The client's request id.
    pub request: u64,
    /// The checked submission, or why it is refused.
    pub checked: Result<Box<Checked>, String>,
}

#[derive(Debug)]
pub struct Aside {
    work: Sender<Work>,
    done: Inbox<Done>,
}

impl Aside {
    /// Starts the thread, which ends when this is dropped.
    pub fn start() -> Result<Self, Errno> {
        let (work, works) = channel::<Work>();
        let done = Inbox::of_thread("submissions", move |post| {
            for Work { link, request, limits, sent, is_known } in works {
                let record = dc_spool::job::decode(&sent.record);
                // The limit on subtasks is checked again when the result comes back.
                let checked = submission::check(limits, sent, record, |_| is_known).map(Box::new);
                post.send(Done { link, request, checked });
            }
        })?;
        Ok(Self { work, done })
    }

    pub fn check(&self, link: LinkId, request: u64, limits: Limits, sent: Sent, is_known: bool) {
        // Cannot fail: the thread lives as long as the validator.
        let _ = self.work.send(Work { link, request, limits, sent, is_known });
    }

    /// Readable when a submission was checked.
    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.done.ready_fd()
    }

    /// Takes the submissions checked since the last call.
    pub fn take_done(&self) -> Vec<Done> {
        self.done.take()
    }
}
