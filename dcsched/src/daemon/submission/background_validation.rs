//! Validates large submissions and builds their core state in a background thread, since that is slow with a million
//! subtasks. Only the submitting client waits. Submissions are handled one at a time, to bound memory.

use super::{RawSubmission, SubmissionLimits, ValidatedSubmission, validate_submission};
use crate::daemon::net::connections::WaitingClient;
use dc_sys::mailbox::Mailbox;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{Sender, channel};

#[derive(Debug)]
struct ValidationTask {
    client: WaitingClient,
    limits: SubmissionLimits,
    sent: RawSubmission,
    /// Whether the job was submitted before, so that the limits on subtasks do not apply.
    is_resubmission: bool,
}

#[derive(Debug)]
pub struct ValidationResult {
    pub client: WaitingClient,
    /// The checked submission, or why it is refused.
    pub checked: Result<Box<ValidatedSubmission>, String>,
}

#[derive(Debug)]
pub struct BackgroundValidator {
    work: Sender<ValidationTask>,
    done: Mailbox<ValidationResult>,
}

impl BackgroundValidator {
    /// Starts the thread that validates large submissions. It ends when the validator is dropped.
    pub fn start() -> std::io::Result<Self> {
        let (work, works) = channel::<ValidationTask>();
        let done = Mailbox::from_thread("submissions", move |post| {
            for ValidationTask { client, limits, sent, is_resubmission } in works {
                let record = dc_spool::job::decode(&sent.record);
                // The limit on subtasks is checked again when the result comes back.
                let checked = validate_submission(limits, sent, record, |_| is_resubmission).map(Box::new);
                post.push(ValidationResult { client, checked });
            }
        })?;
        Ok(Self { work, done })
    }

    pub fn enqueue(
        &self,
        client: WaitingClient,
        limits: SubmissionLimits,
        sent: RawSubmission,
        is_resubmission: bool,
    ) {
        // Cannot fail: the thread lives as long as the validator.
        let _ = self.work.send(ValidationTask { client, limits, sent, is_resubmission });
    }

    /// Returns a descriptor that is readable when the validation of a submission has finished.
    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.done.as_fd()
    }

    /// Takes the submissions checked since the last call.
    pub fn take_results(&self) -> Vec<ValidationResult> {
        self.done.take()
    }
}
