//! `--mail-type`: mails about a job, sent by SMTP or by the site's mail command. A mail is handed over once its event is
//! on disk, and is not repeated after a restart.

use super::Daemon;
use super::site_command::{Call, Runner};
use crate::smtp;
use dc_config::HostPort;
use dc_model::cluster::{ClusterRecord, MailOn, is_mail_address};
use dc_model::shown::plain;
use dc_model::{EndState, Record, SubtaskId, exit};
use dcsched_core::cluster::{JobId, NEVER_MET};
use nix::unistd::{Uid, User};
use std::collections::VecDeque;
use std::path::PathBuf;

const NAME_CHARS_MAX: usize = 100;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MailTransport {
    Command(PathBuf),
    Server(HostPort),
}

impl MailTransport {
    pub fn of(config: &dc_config::Scheduler) -> Option<Self> {
        config
            .mail_command
            .clone()
            .map(Self::Command)
            .or_else(|| config.mail_server.clone().map(Self::Server))
    }
}

#[derive(Debug)]
struct Mail {
    mailer: MailTransport,
    job: JobId,
    uid: u32,
    /// Comma-separated addresses. If empty, the user's name is used.
    to: String,
    subject: String,
    /// No line may begin with user-supplied text: mail(1) treats `~` there as an escape.
    body: String,
}

#[derive(Debug, Default)]
pub struct Mails {
    /// Mails whose events are not durable yet, each with the event's journal mark.
    undurable: VecDeque<(u64, Mail)>,
    pub runner: Runner,
}

impl Mail {
    /// Sends the mail. Blocks.
    fn send(self) -> Result<(), String> {
        let user = || User::from_uid(Uid::from_raw(self.uid)).ok().flatten().map(|user| user.name);
        let to = if self.to.is_empty() { user().ok_or("its user has no name")? } else { self.to.clone() };
        if !to.split(',').all(is_mail_address) {
            return Err(format!("{} is not an address", plain(&to)));
        }
        let to: Vec<&str> = to.split(',').collect();
        match self.mailer {
            MailTransport::Server(server) => smtp::send(
                &server,
                &smtp::MailMessage { to: &to, subject: &self.subject, body: self.body.as_bytes() },
            ),
            MailTransport::Command(command) => {
                let words = [command.into(), "-s".into(), self.subject.into()];
                let words = words.into_iter().chain(to.into_iter().map(Into::into)).collect();
                Call { words, input: self.body, ..Call::default() }.run()
            }
        }
    }
}

impl Daemon {
    pub(super) fn mail_on(&self, job: JobId) -> MailOn {
        self.core
            .job(job)
            .and_then(|view| view.wants().notes.as_ref())
            .map_or(MailOn::NONE, |notes| notes.mail_on)
    }

    /// Why a job will not get the mails that it asks for.
    pub(super) fn mail_warning(&self, job: JobId) -> Option<String> {
        let notes =
            self.core.job(job)?.wants().notes.as_ref().filter(|notes| notes.mail_on != MailOn::NONE)?;
        if self.settings.mailer.is_none() {
            return Some(
                "no mail will be sent: the cluster's dc.toml has no mail_server and no mail_command"
                    .to_owned(),
            );
        }
        let wrong = notes.mail_user.split(',').find(|to| !notes.mail_user.is_empty() && !is_mail_address(to));
        wrong.map(|to| format!("no mail will be sent: --mail-user {} is not an address", plain(to)))
    }

    /// Queues the mail that a decision triggers, if any. Call after the decision is appended.
    pub(super) fn mail_for(&mut self, decision: &ClusterRecord) {
        use ClusterRecord::{Interrupted, Job, JobBegan, Requeued};
        let (Job { job, .. } | JobBegan { job, .. } | Interrupted { job, .. } | Requeued { job }) = *decision
        else {
            return;
        };
        let on = if self.settings.mailer.is_some() { self.mail_on(job) } else { MailOn::NONE };
        let Some(view) = self.core.job(job).filter(|_| on != MailOn::NONE) else { return };
        let is_array = self.known.arrays.contains_key(&job);
        let of_tasks = is_array && on.has(MailOn::ARRAY_TASKS);
        let ended = |state: EndState, status: u8| {
            let is_wanted = on.has(MailOn::END)
                || status != exit::OK && on.has(MailOn::FAIL)
                || state == EndState::Timeout && on.has(MailOn::TIME_LIMIT)
                || view.reason_of_end().starts_with(NEVER_MET) && on.has(MailOn::INVALID_DEPEND);
            let word = if status == exit::OK { "Ended" } else { "Failed" };
            is_wanted.then(|| format!("{word}, {}, ExitCode {status}", state.word().to_uppercase()))
        };
        let began = || on.has(MailOn::BEGIN).then(|| "Began".to_owned());
        let requeued = || on.has(MailOn::REQUEUE).then(|| "Requeued".to_owned());
        let (task, event) = match *decision {
            JobBegan { .. } if !of_tasks => (None, began()),
            Requeued { .. } if is_array && !of_tasks => (None, requeued()),
            Interrupted { subtask, .. } if !is_array || of_tasks => (of_tasks.then_some(subtask), requeued()),
            Job { record: Record::Ended { status }, .. } => (None, ended(view.end_state(status), status)),
            Job { record: Record::Launched { subtask, .. }, .. } if of_tasks => (Some(subtask), began()),
            Job { record: Record::Done { subtask, .. }, .. } if of_tasks => {
                (Some(subtask), ended(EndState::Completed, exit::OK))
            }
            Job { record: Record::AttemptFailed { subtask, outcome, retry: false, .. }, .. } if of_tasks => {
                (Some(subtask), ended(EndState::of_outcome(outcome, true), outcome.status()))
            }
            _ => return,
        };
        if let Some(event) = event {
            self.mail(job, task, &event);
        }
    }

    /// Queues a mail about a job, or a task of it.
    pub(super) fn mail(&mut self, job: JobId, task: Option<SubtaskId>, event: &str) {
        let (Some(mailer), Some(described), Some(view)) =
            (self.settings.mailer.clone(), self.known.described(&self.core, job), self.core.job(job))
        else {
            return;
        };
        let id = task.map_or(job.to_string(), |task| format!("{job}_{}", self.shown_subtask(job, task)));
        let name: String = described.record.name.chars().take(NAME_CHARS_MAX).collect();
        // Mail filters and programs that were written for Slurm look for these words.
        let subject = format!("dc Job_id={id} Name={} {event}", plain(&name));
        let mut body = format!("{subject}\nCluster: {}\n", self.settings.name);
        if !view.reason_of_end().is_empty() {
            body += &format!("Reason: {}\n", plain(view.reason_of_end()));
        }
        let to = view.wants().notes.as_ref().map(|notes| notes.mail_user.clone()).unwrap_or_default();
        let mail = Mail { mailer, job, uid: view.uid(), to, subject, body };
        self.mails.undurable.push_back((self.journal.mark(), mail));
    }

    /// Hands over the mails whose events are on disk.
    pub(super) fn send_mails(&mut self) {
        let Mails { undurable, runner } = &mut self.mails;
        while undurable.front().is_some_and(|(mark, _)| self.journal.is_durable(*mark))
            && let Some((_, mail)) = undurable.pop_front()
        {
            runner.push(format!("a mail was not sent for job {}", mail.job), || mail.send());
        }
    }
}
