//! `--mail-type`: mails about a job, sent by SMTP or by the site's mail command. A mail is handed over once its event is
//! on disk, and is not repeated after a restart.

use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::settings::{DaemonSettings, MailTransport};
use crate::daemon::site_command::{BackgroundTaskQueue, SiteCommand};
use crate::smtp;
use dc_model::cluster::{ClusterRecord, MailEvents, is_mail_address};
use dc_model::syntax::escape::escape_controls;
use dc_model::{JobEndState, Record, SubtaskId, exit};
use dcsched_core::cluster::{Cluster, JobId, JobView, UNMET_DEPENDENCY_PREFIX};
use nix::unistd::{Uid, User};
use std::collections::VecDeque;

const NAME_CHARS_MAX: usize = 100;

#[derive(Debug)]
pub struct JobMail {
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
    runner: BackgroundTaskQueue,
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
        let to: Vec<String> = split_addresses(&to).map(str::to_owned).collect();
        match self.mailer {
            MailTransport::Server(server) => {
                smtp::send(&server, smtp::MailMessage { to, subject: self.subject, body: self.body.into() })
            }
            MailTransport::Command(command) => {
                let argv = [command.into(), "-s".into(), self.subject.into()];
                let argv = argv.into_iter().chain(to.into_iter().map(Into::into)).collect();
                SiteCommand { argv, input: self.body, ..SiteCommand::default() }.run()
            }
        }
    }
}

impl MailQueue {
    /// Queues a mail about the journal's last record.
    pub fn push(&mut self, journal: &SchedulerJournal, mail: JobMail) {
        self.awaiting_sync.push_back((journal.last_appended_record(), mail));
    }

    /// Passes the job mails whose events are durable in the journal to the background thread that sends them.
    pub fn send_durable_mails(&mut self, journal: &SchedulerJournal) {
        while matches!(self.awaiting_sync.front(), Some((mark, _)) if journal.is_durable(*mark))
            && let Some((_, mail)) = self.awaiting_sync.pop_front()
        {
            self.runner.push(format!("a mail was not sent for job {}", mail.job), || mail.send());
        }
    }

    /// The number of mails that could not be sent.
    pub fn failures(&self) -> u64 {
        self.runner.failures()
    }
}

pub fn mail_events(view: &JobView<'_>) -> MailEvents {
    match &view.resource_request().annotations {
        Some(annotations) => annotations.mail_on,
        None => MailEvents::NONE,
    }
}

/// Returns a warning if a job will not get the mails that its `--mail-type` asks for.
pub fn mail_warning(settings: &DaemonSettings, view: &JobView<'_>) -> Option<String> {
    let annotations = view.resource_request().annotations.as_ref()?;
    if annotations.mail_on == MailEvents::NONE {
        return None;
    }
    if settings.mailer.is_none() {
        return Some(
            "no mail will be sent: the cluster's dc.toml has no mail_server and no mail_command".to_owned(),
        );
    }
    if annotations.mail_user.is_empty() {
        return None;
    }
    let wrong = split_addresses(&annotations.mail_user).find(|to| !is_mail_address(to))?;
    Some(format!("no mail will be sent: --mail-user {} is not an address", escape_controls(wrong)))
}

/// The words for the end of a job or task in a mail's subject, if its user wants that mail.
fn end_event(view: &JobView<'_>, state: JobEndState, status: u8) -> Option<String> {
    let wanted = mail_events(view);
    let is_wanted = wanted.contains(MailEvents::END)
        || status != exit::OK && wanted.contains(MailEvents::FAIL)
        || state == JobEndState::Timeout && wanted.contains(MailEvents::TIME_LIMIT)
        || view.end_reason().starts_with(UNMET_DEPENDENCY_PREFIX)
            && wanted.contains(MailEvents::INVALID_DEPEND);
    if !is_wanted {
        return None;
    }
    let word = if status == exit::OK { "Ended" } else { "Failed" };
    Some(format!("{word}, {}, ExitCode {status}", state.as_str().to_uppercase()))
}

/// Builds the mail that a decision triggers, if any.
pub fn mail_for_decision(
    core: &Cluster,
    job_cache: &JobCache,
    settings: &DaemonSettings,
    decision: &ClusterRecord,
) -> Option<JobMail> {
    use ClusterRecord::{Interrupted, Job, JobBegan, Requeued};
    let (Job { job, .. } | JobBegan { job, .. } | Interrupted { job, .. } | Requeued { job }) = *decision
    else {
        return None;
    };
    settings.mailer.as_ref()?;
    let view = core.tables().job(job)?;
    let wanted = mail_events(&view);
    if wanted == MailEvents::NONE {
        return None;
    }
    let is_array = job_cache.is_array(job);
    let of_tasks = is_array && wanted.contains(MailEvents::ARRAY_TASKS);
    let of_begin = wanted.contains(MailEvents::BEGIN);
    let of_requeue = wanted.contains(MailEvents::REQUEUE);
    let mail = |task: Option<SubtaskId>, event: &str| job_mail(core, job_cache, settings, job, task, event);
    match *decision {
        JobBegan { .. } if of_begin && !of_tasks => mail(None, "Began"),
        Requeued { .. } if of_requeue && is_array && !of_tasks => mail(None, "Requeued"),
        Interrupted { .. } if of_requeue && !is_array => mail(None, "Requeued"),
        Interrupted { subtask, .. } if of_requeue && of_tasks => mail(Some(subtask), "Requeued"),
        Job { record: Record::Ended { status }, .. } => {
            mail(None, &end_event(&view, view.end_state(status), status)?)
        }
        Job { record: Record::Launched { subtask, .. }, .. } if of_begin && of_tasks => {
            mail(Some(subtask), "Began")
        }
        Job { record: Record::Done { subtask, .. }, .. } if of_tasks => {
            mail(Some(subtask), &end_event(&view, JobEndState::Completed, exit::OK)?)
        }
        Job { record: Record::AttemptFailed { subtask, outcome, retry: false, .. }, .. } if of_tasks => mail(
            Some(subtask),
            &end_event(&view, JobEndState::from_outcome(outcome, true), outcome.exit_status())?,
        ),
        _ => None,
    }
}

/// Builds a mail about a job, or a task of it. `None` if the site sends no mails.
pub fn job_mail(
    core: &Cluster,
    job_cache: &JobCache,
    settings: &DaemonSettings,
    job: JobId,
    task: Option<SubtaskId>,
    event: &str,
) -> Option<JobMail> {
    let mailer = settings.mailer.clone()?;
    let described = job_cache.decoded_job(core, job)?;
    let view = core.tables().job(job)?;
    let id = match task {
        Some(task) => format!("{job}_{}", job_cache.user_subtask_number(job, task)),
        None => job.to_string(),
    };
    let name: String = described.record.name.chars().take(NAME_CHARS_MAX).collect();
    // Mail filters and programs that were written for Slurm look for these words.
    let subject = format!("dc Job_id={id} Name={} {event}", escape_controls(&name));
    let mut body = format!("{subject}\nCluster: {}\n", settings.name);
    if !view.end_reason().is_empty() {
        body += &format!("Reason: {}\n", escape_controls(view.end_reason()));
    }
    let to = match &view.resource_request().annotations {
        Some(annotations) => annotations.mail_user.clone(),
        None => String::new(),
    };
    Some(JobMail { mailer, job, uid: view.uid(), to, subject, body })
}
