//! The requests of these commands, each with its answer.

use super::{Failed, SchedArgs};
use crate::sched::{ClusterError, Named, Target, Wire};
use dc_config::Surroundings;
use dc_model::SubtaskId;
use dc_model::cluster::books::{Entry, PAGE_JOBS, Query, Sum};
use dc_model::cluster::client::{ALLOCATIONS_SINCE, WhichJob};
use dc_model::cluster::cron::{self, NextRun};
use dc_model::cluster::{
    Cancelled, FromClient, Inquiry, JobRow, NodeRow, QueueRow, ShareRow, SubtaskRow, ToClient,
};

/// Subtasks in one request.
const SUBTASKS_MAX: u32 = 16_384;

pub struct Asker {
    wire: Wire,
    last_request: u64,
}

/// Refuses a scheduler without batch scripts.
pub(super) fn check_release(wire: &mut Wire) -> Result<(), Failed> {
    if wire.version() >= ALLOCATIONS_SINCE {
        return Ok(());
    }
    let place = wire.place();
    Err(Failed::own(format!(
        "the scheduler at {place} is of a release without dcbatch: it must be upgraded first"
    )))
}

impl SchedArgs {
    /// The chosen scheduler.
    pub(super) fn target(&self) -> Result<Target, Failed> {
        self.target_in(&Surroundings::of_environment())
    }

    pub(super) fn target_in(&self, surroundings: &Surroundings) -> Result<Target, Failed> {
        let named = self.sched.as_deref().map_or(Named::Elsewhere, Named::Option);
        let cwd = std::env::current_dir().unwrap_or_else(|_| "/".into());
        let found = Target::find(named, surroundings, |name| std::env::var_os(name), &cwd)?;
        found.ok_or_else(|| {
            Failed::own(
                "no scheduler is named: set DC_SCHED, give --sched ADDRESS, or have a dc.toml with \
                 [scheduler], see dc.toml(5)"
                    .to_owned(),
            )
        })
    }

    /// Connects to the chosen scheduler.
    pub(super) fn dial(&self) -> Result<Asker, Failed> {
        Ok(Asker { wire: Wire::dial(&self.target()?)?, last_request: 0 })
    }
}

impl Asker {
    /// Where the scheduler is, for people.
    #[must_use]
    pub fn place(&self) -> &str {
        self.wire.place()
    }

    /// Refuses to send a scheduler what its release does not know.
    pub fn check_release(&mut self) -> Result<(), Failed> {
        check_release(&mut self.wire)
    }

    pub fn version(&mut self) -> u16 {
        self.wire.version()
    }

    fn number(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    fn strange<T>(&self) -> Result<T, ClusterError> {
        Err(ClusterError::Silent { place: self.wire.place().to_owned() })
    }

    pub fn nodes(&mut self) -> Result<Vec<NodeRow>, ClusterError> {
        let request = self.number();
        match self.wire.ask(&FromClient::ListNodes { request }, request, &())? {
            ToClient::Nodes { nodes, .. } => Ok(nodes),
            _ => self.strange(),
        }
    }

    pub fn standing(&mut self) -> Result<(Vec<QueueRow>, Vec<ShareRow>), Failed> {
        self.check_release()?;
        let request = self.number();
        match self.wire.ask(&FromClient::Inquire { request, inquiry: Inquiry::Standing }, request, &())? {
            ToClient::Standing { queues, shares, .. } => Ok((queues, shares)),
            _ => Ok(self.strange()?),
        }
    }

    /// Queue and account of each job; empty names from a scheduler that has none.
    pub fn labels(&mut self, rows: &[JobRow]) -> Result<Vec<[String; 2]>, ClusterError> {
        let (mut all, has_labels) = (Vec::new(), self.wire.version() >= ALLOCATIONS_SINCE);
        for rows in rows.chunks(Inquiry::JOBS_MAX).filter(|_| has_labels) {
            let (request, inquiry) =
                (self.number(), Inquiry::Labels(rows.iter().map(|row| row.id).collect()));
            match self.wire.ask(&FromClient::Inquire { request, inquiry }, request, &())? {
                ToClient::Labels { jobs, .. } => all.extend(jobs),
                _ => return self.strange(),
            }
        }
        all.resize(rows.len(), Default::default());
        Ok(all)
    }

    /// These jobs, or all; `ended`: including those that have ended.
    pub fn jobs(&mut self, ids: Vec<u64>, ended: bool) -> Result<Vec<JobRow>, ClusterError> {
        let request = self.number();
        self.wire.jobs(request, ids, ended, &())
    }

    /// All subtasks of a job.
    pub fn subtasks(&mut self, job: WhichJob) -> Result<Vec<SubtaskRow>, ClusterError> {
        let mut all: Vec<SubtaskRow> = Vec::new();
        loop {
            let request = self.number();
            let from = all.last().map_or(0, |row| row.subtask.0 + 1);
            let question = FromClient::ListSubtasks { request, job, from, count_max: SUBTASKS_MAX };
            match self.wire.ask(&question, request, &())? {
                ToClient::Subtasks { subtasks, last, .. } => {
                    let is_over = last || subtasks.is_empty();
                    all.extend(subtasks);
                    if is_over {
                        return Ok(all);
                    }
                }
                _ => return self.strange(),
            }
        }
    }

    /// Cancels jobs together, if they are in one of these states (none: in any); gives the user it is done
    /// as, and each job's outcome.
    pub fn cancel(
        &mut self,
        jobs: Vec<u64>,
        states: Vec<String>,
    ) -> Result<(u32, Vec<(u64, Cancelled)>), ClusterError> {
        let request = self.number();
        match self.wire.ask(&FromClient::Cancel { request, jobs, states }, request, &())? {
            ToClient::Cancelled { uid, jobs, .. } => Ok((uid, jobs)),
            _ => self.strange(),
        }
    }

    /// Sends a signal to a job's ranks, or to one subtask's; gives the scheduler's answer.
    pub fn signal(
        &mut self,
        id: u64,
        subtask: Option<SubtaskId>,
        signal: u8,
        leaders_only: bool,
    ) -> Result<String, ClusterError> {
        let job = WhichJob::Id(id);
        self.order(|request| FromClient::Signal {
            request,
            job,
            signal,
            subtask,
            leaders_only,
            wants_checkpoint: false,
        })
    }

    /// The jobs in the books that the query selects.
    pub fn entries(&mut self, mut query: Query) -> Result<Vec<Entry>, ClusterError> {
        let mut all = Vec::new();
        loop {
            let request = self.number();
            let question = FromClient::Books { request, query: Box::new(query.clone()) };
            let ToClient::Entries { entries, .. } = self.wire.ask(&question, request, &())? else {
                return self.strange();
            };
            let next = entries.get(PAGE_JOBS - 1).map(|last| [last.ended_ms, last.id, last.position + 1]);
            all.extend(entries);
            let Some(from) = next else { return Ok(all) };
            query.from = from;
        }
    }

    pub fn sums(&mut self, query: Query) -> Result<Vec<Sum>, ClusterError> {
        let rows = |answer| if let ToClient::Sums { sums, .. } = answer { Some(sums) } else { None };
        self.in_parts(|request| FromClient::Books { request, query: Box::new(query) }, rows)
    }

    pub fn next_runs(&mut self, uids: Vec<u32>, count_max: u32) -> Result<Vec<NextRun>, ClusterError> {
        let rows = |answer| if let ToClient::NextRuns { runs, .. } = answer { Some(runs) } else { None };
        self.in_parts(|request| FromClient::Cron { request, ask: cron::Ask::Runs { uids, count_max } }, rows)
    }

    /// Collects the rows of answers up to an empty one.
    fn in_parts<R>(
        &mut self,
        question: impl FnOnce(u64) -> FromClient,
        rows: fn(ToClient) -> Option<Vec<R>>,
    ) -> Result<Vec<R>, ClusterError> {
        let (request, mut all) = (self.number(), Vec::new());
        self.wire.send(&question(request))?;
        loop {
            match rows(self.wire.answer(request, &())?) {
                Some(part) if part.is_empty() => return Ok(all),
                Some(part) => all.extend(part),
                None => return self.strange(),
            }
        }
    }

    /// Sends a request that is answered by a text.
    pub fn order(&mut self, question: impl FnOnce(u64) -> FromClient) -> Result<String, ClusterError> {
        let request = self.number();
        match self.wire.ask(&question(request), request, &())? {
            ToClient::Text { text, .. } => Ok(text),
            _ => self.strange(),
        }
    }
}
