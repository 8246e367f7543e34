//! The requests that wait for the submit filter, and the threads that run it. A user's requests run one at a time and in
//! order, so that a flood delays only its sender.

use super::update::JobUpdate;
use crate::daemon::net::connections::WaitingClient;
use crate::daemon::settings::SubmitFilterProgram;
use crate::daemon::submission::RawSubmission;
use dc_sys::mailbox::Mailbox;
use std::collections::{BTreeSet, VecDeque};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

const RUNNING_FILTERS_MAX: usize = 8;
/// A request gets its answer within this time. Commands wait 30 s.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(25);

#[derive(Debug)]
pub enum FilterSubject {
    Submission(WaitingClient, RawSubmission),
    /// `--test-only`.
    Test(WaitingClient, RawSubmission),
    CronRun(RawSubmission),
    Update(WaitingClient, JobUpdate),
}

#[derive(Debug)]
pub struct FilterRequest {
    /// The user who has sent the request.
    pub uid: u32,
    pub arrived: Instant,
    pub subject: FilterSubject,
}

/// A request that has been through the filter, and why it is refused.
pub type FilterOutcome = (FilterRequest, Result<(), String>);

impl FilterRequest {
    pub fn client(&self) -> Option<WaitingClient> {
        use FilterSubject::{CronRun, Submission, Test, Update};
        match &self.subject {
            Submission(client, _) | Test(client, _) | Update(client, _) => Some(*client),
            CronRun(_) => None,
        }
    }

    fn run(&mut self, program: &SubmitFilterProgram) -> Result<(), String> {
        let is_late = || self.arrived.elapsed() + program.timeout > ANSWER_TIME_MAX;
        match &mut self.subject {
            FilterSubject::Submission(..) | FilterSubject::Test(..) if is_late() => {
                Err("too many requests wait for the site's submit filter: try again later".to_owned())
            }
            FilterSubject::Submission(_, sent) => program.check_submission("submit", sent),
            FilterSubject::Test(_, sent) => program.check_submission("test", sent),
            FilterSubject::CronRun(sent) => program.check_submission("cron", sent),
            FilterSubject::Update(_, update) => update.jobs.iter().try_for_each(|job| {
                if is_late() {
                    return Err(
                        "the site's submit filter takes too long: name fewer jobs, or try again later"
                            .to_owned(),
                    );
                }
                let answer = program.check_update(job, &update.change, self.uid);
                update.answers.insert(job.id, answer.map_err(|why| format!("job {}: {why}", job.id))?);
                Ok(())
            }),
        }
    }
}

#[derive(Debug)]
pub struct FilterLine {
    waiting: VecDeque<FilterRequest>,
    running_uids: BTreeSet<u32>,
    outcomes: Mailbox<FilterOutcome>,
}

impl FilterLine {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self { waiting: VecDeque::new(), running_uids: BTreeSet::new(), outcomes: Mailbox::new()? })
    }

    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.outcomes.as_fd()
    }

    pub fn push(&mut self, request: FilterRequest) {
        self.waiting.push_back(request);
    }

    /// Starts the requests whose turn has come, and drops those that are not `is_wanted`. Without a program, which a
    /// reload may have removed, they pass as they are.
    pub fn start_due(
        &mut self,
        program: Option<&SubmitFilterProgram>,
        is_wanted: impl Fn(&FilterRequest) -> bool,
    ) {
        while self.running_uids.len() < RUNNING_FILTERS_MAX
            && let Some(at) =
                self.waiting.iter().position(|request| !self.running_uids.contains(&request.uid))
        {
            let Some(request) = self.waiting.remove(at).filter(&is_wanted) else { continue };
            self.running_uids.insert(request.uid);
            let program = program.cloned();
            let outcomes = self.outcomes.clone();
            // The request follows the thread's start, so that it can be answered if that fails.
            let (sender, receiver) = std::sync::mpsc::channel::<FilterRequest>();
            let started = std::thread::Builder::new().name("submit filter".to_owned()).spawn(move || {
                let Ok(mut request) = receiver.recv() else { return };
                let verdict = match program {
                    Some(program) => request.run(&program),
                    None => Ok(()),
                };
                outcomes.push((request, verdict));
            });
            match started {
                Ok(_) => drop(sender.send(request)),
                Err(error) => {
                    let why = format!("the site's submit filter cannot be started: {error}; try again later");
                    self.outcomes.push((request, Err(why)));
                }
            }
        }
    }

    pub fn take_outcomes(&mut self) -> Vec<FilterOutcome> {
        let outcomes = self.outcomes.take();
        outcomes.iter().for_each(|(request, _)| _ = self.running_uids.remove(&request.uid));
        outcomes
    }
}
