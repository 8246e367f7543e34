//! Unix groups in dc.toml's lists of users: when a user's groups are looked up, and how long a request waits for that
//! (docs/design/group-states.md). A thread asks the directory service, and the journal keeps its last answers.

mod directory;

use crate::cron::tables::CronTables;
use crate::daemon::clock;
use crate::daemon::journal::aux_state::groups::UserGroupTable;
use crate::daemon::net::authorization::Principal;
use dc_model::Tick;
use dc_model::cluster::{FromClient, SchedulerQuery};
use dc_sys::mailbox::Mailbox;
use dcsched_core::cluster::Cluster;
use directory::{DirectoryClient, GroupAnswer, GroupQuestion};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{Sender, channel};
use tracing::warn;

const SECOND_NS: u64 = 1_000_000_000;
/// How long an answer serves a user's requests: a loop of submissions is not slowed by the directory.
const ANSWER_LIFE_NS: u64 = 2 * SECOND_NS;
/// The interval at which the users of jobs and crontabs are looked up.
const REFRESH_INTERVAL_NS: u64 = 60 * SECOND_NS;
/// How long a question may be open before requests go on with the last known groups.
const KNOWN_USER_WAIT_NS: u64 = SECOND_NS;
/// The same for a user who has none, and whose jobs are then refused.
const NEW_USER_WAIT_NS: u64 = 10 * SECOND_NS;

struct UserLookup {
    ended: Tick,
    has_failed: bool,
}

/// The look-ups that are wanted, under way or recent. One question is open at a time, so a service that hangs costs one
/// thread.
pub struct GroupLookups {
    /// The groups of dc.toml. Without any, nothing is looked up.
    names: BTreeSet<String>,
    /// Whether the next question has `names`.
    are_names_due: bool,
    refresh_due: Tick,
    wanted: BTreeSet<u32>,
    recent: BTreeMap<u32, UserLookup>,
    open_since: Option<Tick>,
    /// Whether dc.toml was reloaded after the open question was asked.
    is_open_question_stale: bool,
    /// The way to the thread, which the first question starts.
    questions: Option<Sender<GroupQuestion>>,
    answers: Mailbox<GroupAnswer>,
}

impl GroupLookups {
    pub fn new(names: BTreeSet<String>) -> std::io::Result<Self> {
        Ok(Self {
            names,
            are_names_due: true,
            refresh_due: 0,
            wanted: BTreeSet::new(),
            recent: BTreeMap::new(),
            open_since: None,
            is_open_question_stale: false,
            questions: None,
            answers: Mailbox::new()?,
        })
    }

    /// Takes the groups of a reloaded dc.toml, and has all users looked up again. Returns whether a group is new.
    pub fn set_names(&mut self, names: BTreeSet<String>) -> bool {
        let has_new = !names.is_subset(&self.names);
        self.names = names;
        self.are_names_due = true;
        self.refresh_due = 0;
        self.is_open_question_stale = self.open_since.is_some();
        self.recent.clear();
        has_new
    }

    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.answers.as_fd()
    }

    /// The time of the next refresh, or at which waiting requests may go on.
    pub fn next_due(&self, now: Tick) -> Option<Tick> {
        let refresh_due = if self.names.is_empty() { None } else { Some(self.refresh_due) };
        let Some(since) = self.open_since else { return refresh_due };
        let wait_ends = [since + KNOWN_USER_WAIT_NS, since + NEW_USER_WAIT_NS];
        wait_ends.into_iter().filter(|end| *end > now).chain(refresh_due).min()
    }

    /// Whether a request waits until its user's groups have been looked up. `known` has the last known groups.
    pub fn must_request_wait(
        &mut self,
        known: &UserGroupTable,
        principal: Principal,
        request: &FromClient,
    ) -> bool {
        match user_to_admit(principal, request) {
            Some(uid) => self.must_wait_for(uid, known.groups_of(uid).is_some(), clock::now()),
            None => false,
        }
    }

    /// Refuses a user's job while the user's groups are unknown: without them it might get another account or queue.
    pub fn check_groups_are_known(&self, known: &UserGroupTable, uid: u32) -> Result<(), &'static str> {
        if self.has_answer_for(uid) || known.groups_of(uid).is_some() {
            return Ok(());
        }
        Err(
            "the scheduler cannot look up your groups: its directory service does not answer; try again later",
        )
    }

    /// Has the users of all jobs and crontabs looked up, at intervals.
    pub fn refresh_if_due(&mut self, core: &Cluster, crontabs: &CronTables, now: Tick) {
        if self.names.is_empty() || now < self.refresh_due {
            return;
        }
        let of_jobs = core.tables().job_ids().filter_map(|id| Some(core.tables().job(id)?.uid()));
        let uids = of_jobs.chain(crontabs.entries().map(|(uid, ..)| uid)).collect();
        self.refresh(uids, now);
    }

    /// Takes the directory's answer, and returns the users whose groups differ from the `known` ones.
    pub fn take_changed_groups(&mut self, known: &UserGroupTable) -> Vec<(u32, BTreeSet<String>)> {
        let mut changed = self.take_answer(clock::now());
        changed.retain(|(uid, groups)| known.groups_of(*uid) != Some(groups));
        changed
    }

    /// Has a user looked up unless that was just done, and returns whether the user's request waits for the answer.
    fn must_wait_for(&mut self, uid: u32, is_known: bool, now: Tick) -> bool {
        if self.names.is_empty()
            || matches!(self.recent.get(&uid), Some(lookup) if now < lookup.ended + ANSWER_LIFE_NS)
        {
            return false;
        }
        self.wanted.insert(uid);
        self.ask(now);
        let wait = if is_known { KNOWN_USER_WAIT_NS } else { NEW_USER_WAIT_NS };
        matches!(self.open_since, Some(since) if now < since + wait)
    }

    fn refresh(&mut self, uids: BTreeSet<u32>, now: Tick) {
        if let Some(since) = self.open_since
            && now - since > NEW_USER_WAIT_NS
        {
            let seconds = (now - since) / SECOND_NS;
            warn!(
                "the directory service has not answered for {seconds} s: users keep their last known groups"
            );
        }
        self.refresh_due = now + REFRESH_INTERVAL_NS;
        self.are_names_due = true;
        self.recent.retain(|_, lookup| now < lookup.ended + ANSWER_LIFE_NS);
        self.wanted.extend(uids);
        self.ask(now);
    }

    /// Asks for all that is wanted, unless a question is open.
    fn ask(&mut self, now: Tick) {
        if self.open_since.is_some() || self.wanted.is_empty() && !self.are_names_due {
            return;
        }
        if self.questions.is_none() {
            self.questions =
                self.start_thread().inspect_err(|error| warn!("cannot look up groups: {error}")).ok();
        }
        let Some(questions) = &self.questions else { return };
        let names = if std::mem::take(&mut self.are_names_due) { Some(self.names.clone()) } else { None };
        let question = GroupQuestion { uids: std::mem::take(&mut self.wanted), names };
        self.open_since = questions.send(question).ok().map(|()| now);
    }

    fn start_thread(&self) -> std::io::Result<Sender<GroupQuestion>> {
        let (questions, asked) = channel();
        let answers = self.answers.clone();
        let mut directory = DirectoryClient::default();
        let serve = move || asked.into_iter().for_each(|question| answers.push(directory.answer(question)));
        std::thread::Builder::new().name("groups".to_owned()).spawn(serve)?;
        Ok(questions)
    }

    /// Returns the groups that were found, by user.
    fn take_answer(&mut self, now: Tick) -> Vec<(u32, BTreeSet<String>)> {
        let Some(answer) = self.answers.take().pop() else { return Vec::new() };
        let is_stale = std::mem::take(&mut self.is_open_question_stale);
        let mut found = Vec::new();
        for (uid, groups) in answer.into_iter().filter(|_| !is_stale) {
            self.wanted.remove(&uid);
            self.recent.insert(uid, UserLookup { ended: now, has_failed: groups.is_err() });
            // A service that is down may deny that its users exist, so these keep their groups too.
            found.extend(groups.ok().flatten().map(|groups| (uid, groups)));
        }
        self.open_since = None;
        self.ask(now);
        found
    }

    fn has_answer_for(&self, uid: u32) -> bool {
        self.names.is_empty() || matches!(self.recent.get(&uid), Some(lookup) if !lookup.has_failed)
    }
}

/// The user whose access to queues, accounts or QOS decides the answer to a request.
fn user_to_admit(principal: Principal, request: &FromClient) -> Option<u32> {
    use SchedulerQuery::{ClusterInfo, Nodes, NodesFor, TestSubmit};
    match request {
        FromClient::Submit { .. }
        | FromClient::Change { .. }
        | FromClient::Cron { .. }
        | FromClient::Query { query: Nodes(_) | NodesFor(..) | TestSubmit { .. }, .. } => principal.uid(),
        FromClient::Query { query: ClusterInfo { uid }, .. } => principal.uid().and(Some(*uid)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::Receiver;

    /// Look-ups whose questions the test answers.
    fn lookups() -> (GroupLookups, Receiver<GroupQuestion>) {
        let (questions, asked) = channel();
        (
            GroupLookups {
                questions: Some(questions),
                ..GroupLookups::new(["hpc".to_owned()].into()).unwrap()
            },
            asked,
        )
    }

    #[test]
    fn silent_directory_delays_requests_once() {
        let (mut lookups, asked) = lookups();
        assert!(lookups.must_wait_for(5, true, 0) && lookups.must_wait_for(6, false, KNOWN_USER_WAIT_NS));
        assert!(!lookups.must_wait_for(5, true, KNOWN_USER_WAIT_NS));
        assert!(!lookups.must_wait_for(7, false, NEW_USER_WAIT_NS) && !lookups.has_answer_for(7));
        assert_eq!(asked.try_iter().count(), 1);

        lookups.answers.push(vec![(5, Err(nix::errno::Errno::EIO))]);
        assert!(lookups.take_answer(NEW_USER_WAIT_NS).is_empty() && !lookups.has_answer_for(5));
        assert_eq!(asked.try_recv().unwrap().uids, [6, 7].into());
    }

    #[test]
    fn answer_from_before_a_reload_is_dropped() {
        let (mut lookups, asked) = lookups();
        assert!(lookups.must_wait_for(5, true, 0) && lookups.set_names(["gpu".to_owned()].into()));
        lookups.answers.push(vec![(5, Ok(Some(BTreeSet::new())))]);
        assert!(lookups.take_answer(1).is_empty() && lookups.must_wait_for(5, true, 1));
        assert_eq!(asked.try_iter().last().unwrap().names, Some(["gpu".to_owned()].into()));
    }
}
