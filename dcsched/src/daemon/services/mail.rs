//! `--mail-type`: mails about a job, sent by SMTP or by the site's mail command. A mail is handed over once its event is
//! on disk, and is not repeated after a restart.

use super::site_command::{BackgroundTaskQueue, SiteCommand};
use crate::daemon::Daemon;
use crate::smtp;
use dc_config::HostPort;
use dc_model::cluster::{ClusterRecord, MailEvents, is_mail_address};
use dc_model::syntax::escape::escape_controls;
use dc_model::{JobEndState, Record, SubtaskId, exit};
use dcsched_core::cluster::{JobId, UNMET_DEPENDENCY_PREFIX};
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
    pub fn from_config(config: &dc_config::SchedulerSettings) -> Option<Self> {
        config
            .mail_command
            .clone()
            .map(Self::Command)
            .or_else(|| config.mail_server.clone().map(Self::Server))
    }
}

#[derive(Debug)]
struct JobMail {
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
pub struct MailQueue {
    /// Mails whose events are not durable yet, each with the event's journal mark.
    awaiting_sync: VecDeque<(u64, JobMail)>,
    pub runner: BackgroundTaskQueue,
}

fn split_addresses(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(|address| address.trim_matches(' '))
}

impl JobMail {
    /// Sends the mail. Blocks.
    fn send(self) -> Result<(), String> {
        let user = || User::from_uid(Uid::from_raw(self.uid)).ok().flatten().map(|user| user.name);
        let to = if self.to.is_empty() { user().ok_or("its user has no name")? } else { self.to.clone() };
        if !split_addresses(&to).all(is_mail_address) {
            return Err(format!("{} is not an address", escape_controls(&to)));
        }
        let to: Vec<&str> = split_addresses(&to).collect();
        match self.mailer {
            MailTransport::Server(server) => smtp::send(
                &server,
                &smtp::MailMessage { to: &to, subject: &self.subject, body: self.body.as_bytes() },
            ),
            MailTransport::Command(command) => {
                let argv = [command.into(), "-s".into(), self.subject.into()];
                let argv = argv.into_iter().chain(to.into_iter().map(Into::into)).collect();
                SiteCommand { argv, input: self.body, ..SiteCommand::default() }.run()
            }
        }
    }
}

impl Daemon {
    pub(crate) fn mail_events(&self, job: JobId) -> MailEvents {
        self.core
            .jobs()
            .get(job)
            .and_then(|view| view.resource_request().annotations.as_ref())
            .map_or(MailEvents::NONE, |notes| notes.mail_on)
    }

    /// Returns a warning if a job will not get the mails that its `--mail-type` asks for.
    pub(crate) fn mail_warning(&self, job: JobId) -> Option<String> {
        let notes = self
            .core
            .jobs()
            .get(job)?
            .resource_request()
            .annotations
            .as_ref()
            .filter(|notes| notes.mail_on != MailEvents::NONE)?;
        if self.settings.mailer.is_none() {
            return Some(
                "no mail will be sent: the cluster's dc.toml has no mail_server and no mail_command"
                    .to_owned(),
            );
        }
        let wrong =
            split_addresses(&notes.mail_user).find(|to| !notes.mail_user.is_empty() && !is_mail_address(to));
        wrong.map(|to| format!("no mail will be sent: --mail-user {} is not an address", escape_controls(to)))
    }

    /// Queues the mail that a decision triggers, if any. Call after the decision is appended.
    pub(crate) fn queue_mail_for_decision(&mut self, decision: &ClusterRecord) {
        use ClusterRecord::{Interrupted, Job, JobBegan, Requeued};
        let (Job { job, .. } | JobBegan { job, .. } | Interrupted { job, .. } | Requeued { job }) = *decision
        else {
            return;
        };
        let on = if self.settings.mailer.is_some() { self.mail_events(job) } else { MailEvents::NONE };
        let Some(view) = self.core.jobs().get(job).filter(|_| on != MailEvents::NONE) else { return };
        let is_array = self.job_cache.arrays.contains_key(&job);
        let of_tasks = is_array && on.contains(MailEvents::ARRAY_TASKS);
        let ended = |state: JobEndState, status: u8| {
            let is_wanted = on.contains(MailEvents::END)
                || status != exit::OK && on.contains(MailEvents::FAIL)
                || state == JobEndState::Timeout && on.contains(MailEvents::TIME_LIMIT)
                || view.end_reason().starts_with(UNMET_DEPENDENCY_PREFIX)
                    && on.contains(MailEvents::INVALID_DEPEND);
            let word = if status == exit::OK { "Ended" } else { "Failed" };
            is_wanted.then(|| format!("{word}, {}, ExitCode {status}", state.as_str().to_uppercase()))
        };
        let started = || on.contains(MailEvents::BEGIN).then(|| "Began".to_owned());
        let requeued = || on.contains(MailEvents::REQUEUE).then(|| "Requeued".to_owned());
        let (task, event) = match *decision {
            JobBegan { .. } if !of_tasks => (None, started()),
            Requeued { .. } if is_array && !of_tasks => (None, requeued()),
            Interrupted { subtask, .. } if !is_array || of_tasks => (of_tasks.then_some(subtask), requeued()),
            Job { record: Record::Ended { status }, .. } => (None, ended(view.end_state(status), status)),
            Job { record: Record::Launched { subtask, .. }, .. } if of_tasks => (Some(subtask), started()),
            Job { record: Record::Done { subtask, .. }, .. } if of_tasks => {
                (Some(subtask), ended(JobEndState::Completed, exit::OK))
            }
            Job { record: Record::AttemptFailed { subtask, outcome, retry: false, .. }, .. } if of_tasks => {
                (Some(subtask), ended(JobEndState::from_outcome(outcome, true), outcome.exit_status()))
            }
            _ => return,
        };
        if let Some(event) = event {
            self.queue_mail(job, task, &event);
        }
    }

    /// Queues a mail about a job, or a task of it.
    pub(crate) fn queue_mail(&mut self, job: JobId, task: Option<SubtaskId>, event: &str) {
        let (Some(mailer), Some(described), Some(view)) = (
            self.settings.mailer.clone(),
            self.job_cache.decoded_job(&self.core, job),
            self.core.jobs().get(job),
        ) else {
            return;
        };
        let id =
            task.map_or(job.to_string(), |task| format!("{job}_{}", self.user_subtask_number(job, task)));
        let name: String = described.record.name.chars().take(NAME_CHARS_MAX).collect();
        // Mail filters and programs that were written for Slurm look for these words.
        let subject = format!("dc Job_id={id} Name={} {event}", escape_controls(&name));
        let mut body = format!("{subject}\nCluster: {}\n", self.settings.name);
        if !view.end_reason().is_empty() {
            body += &format!("Reason: {}\n", escape_controls(view.end_reason()));
        }
        let to = view
            .resource_request()
            .annotations
            .as_ref()
            .map(|notes| notes.mail_user.clone())
            .unwrap_or_default();
        let mail = JobMail { mailer, job, uid: view.uid(), to, subject, body };
        self.mails.awaiting_sync.push_back((self.journal.last_appended_record(), mail));
    }

    /// Passes the job mails whose events are durable in the journal to the background thread that sends them.
    pub(crate) fn send_durable_mails(&mut self) {
        let MailQueue { awaiting_sync, runner } = &mut self.mails;
        while awaiting_sync.front().is_some_and(|(mark, _)| self.journal.is_durable(*mark))
            && let Some((_, mail)) = awaiting_sync.pop_front()
        {
            runner.push(format!("a mail was not sent for job {}", mail.job), || mail.send());
        }
    }
}
