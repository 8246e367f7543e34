//! The thread that copies this node's checkpoints to its partner node. It learns of each new checkpoint,
//! sends only the newest of a subtask, and never blocks other threads. If the partner is unreachable the next
//! node takes its place.

use super::super::nodes::Nodes;
use super::reported::{Reported, give};
use super::{Store, ToWatch};
use crate::data::mailbox::Mailbox;
use crate::starter::client::JobDirs;
use crate::starter::transfer::changes::{Changes, Key};
use crate::starter::transfer::location::{Location, copy};
use dc_data::clock;
use dc_data::dial::dial;
use dc_data::line::{Line, LineError};
use dc_model::cluster::data::{FromData, NodeAddress, ToData};
use dc_model::{Attempt, JobUuid, Restart};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::{BTreeMap, BTreeSet};
use tracing::{debug, warn};

const UP_NS: u64 = 5_000_000_000;
/// First and longest delay between attempts, in ns.
const AGAIN_NS: [u64; 2] = [200_000_000, 10_000_000_000];
/// Interval for telling partners that a job is still needed, and for removing old copies, in ns.
const REFRESH_NS: u64 = 3_600_000_000_000;

pub(super) struct Watch {
    known_nodes: Nodes,
    store: Store,
    job_dirs: JobDirs,
    named: Option<String>,
    mailbox: Mailbox<ToWatch>,
    /// New checkpoints of this user's jobs.
    changes: Changes,
    /// New checkpoints of other users' jobs, reported by their starters through the mailbox.
    others: Reported,
    dirty: BTreeSet<Key>,
    sent: BTreeMap<Key, (String, Restart)>,
    again_at_ns: u64,
    again_ns: u64,
    refresh_at_ns: u64,
    told_away: bool,
}

impl Watch {
    pub fn new(
        known_nodes: Nodes,
        store: Store,
        job_dirs: JobDirs,
        named: Option<String>,
        mailbox: Mailbox<ToWatch>,
    ) -> Self {
        Self {
            known_nodes,
            store,
            job_dirs,
            named,
            mailbox,
            changes: Changes::default(),
            others: Reported::default(),
            dirty: BTreeSet::new(),
            sent: BTreeMap::new(),
            again_at_ns: 0,
            again_ns: AGAIN_NS[0],
            refresh_at_ns: 0,
            told_away: false,
        }
    }

    pub fn serve(mut self) {
        loop {
            for told in self.mailbox.take() {
                self.on_told(told);
            }
            self.dirty.extend(self.changes.take());
            let now = clock::boottime_ns();
            if !self.dirty.is_empty() && now >= self.again_at_ns {
                self.push();
            }
            if now >= self.refresh_at_ns {
                self.refresh_at_ns = now.saturating_add(REFRESH_NS);
                self.store.sweep();
                self.refresh();
            }
            self.wait();
        }
    }

    fn wait(&self) {
        let now = clock::boottime_ns();
        let mut at = self.refresh_at_ns.min(now.saturating_add(self.changes.look_again_ns()));
        if !self.dirty.is_empty() {
            at = at.min(self.again_at_ns);
        }
        let ms = at.saturating_sub(now).div_ceil(1_000_000).min(60_000);
        let mut fds = vec![PollFd::new(self.mailbox.as_fd(), PollFlags::POLLIN)];
        fds.extend(self.changes.as_fd().map(|fd| PollFd::new(fd, PollFlags::POLLIN)));
        let _ = poll(&mut fds, PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX));
    }

    fn on_told(&mut self, told: ToWatch) {
        match told {
            ToWatch::Peers => {
                // The partner may have changed: send it the newest checkpoints of all subtasks.
                self.again_at_ns = 0;
                self.changes.look_at_all();
                self.dirty.extend(self.others.keys());
            }
            ToWatch::Job(job, dir) => self.changes.open(job, dir),
            ToWatch::New(job, subtask, restart) => {
                if self.others.on_told((job, subtask), restart) {
                    self.dirty.insert((job, subtask));
                }
            }
            ToWatch::Gone(job, remove) => {
                self.changes.close(job);
                self.others.close(job);
                self.dirty.retain(|(of, _)| *of != job);
                let names: BTreeSet<String> = self
                    .sent
                    .iter()
                    .filter(|((of, _), _)| *of == job)
                    .map(|(_, (name, _))| name.clone())
                    .collect();
                self.sent.retain(|(of, _), _| *of != job);
                if remove {
                    self.store.forget(job);
                    self.say_to(&names, &FromData::Forget { job });
                }
            }
        }
    }

    /// The partner, followed by its substitutes.
    fn partners(&self) -> Vec<NodeAddress> {
        let mut ring = self.known_nodes.ring();
        if let Some(named) = &self.named
            && let Some(at) = ring.iter().position(|node| node.name == *named)
        {
            ring.rotate_left(at);
        }
        ring.truncate(4);
        ring
    }

    fn push(&mut self) {
        let mut why = "there is no other node".to_owned();
        for node in self.partners() {
            match self.push_to(&node) {
                Ok(()) => {
                    (self.again_at_ns, self.again_ns, self.told_away) = (0, AGAIN_NS[0], false);
                    return;
                }
                Err(error) => why = format!("{}: {error}", node.name),
            }
        }
        if !self.told_away {
            self.told_away = true;
            warn!("checkpoints are not copied at the moment: {}", why.escape_debug());
        }
        self.again_at_ns = clock::boottime_ns().saturating_add(self.again_ns);
        self.again_ns = (self.again_ns * 2).min(AGAIN_NS[1]);
    }

    /// Sends all new checkpoints to one node.
    fn push_to(&mut self, node: &NodeAddress) -> Result<(), LineError> {
        let mut conn = None;
        // A placeholder: each checkpoint sets its own job.
        let mut there = Location::of_node(self.known_nodes.at(node), JobUuid([0; 16]), &mut conn)?;
        while let Some(key) = self.dirty.first().copied() {
            // Removed first: if a newer checkpoint is written meanwhile, the subtask is marked again.
            self.dirty.remove(&key);
            if let Err(error) = self.give(&mut there, node, key) {
                self.dirty.insert(key);
                return Err(error);
            }
            there.maybe_say_alive()?;
        }
        there.close();
        Ok(())
    }

    fn give(&mut self, there: &mut Location<'_>, node: &NodeAddress, key: Key) -> Result<(), LineError> {
        let (job, subtask) = key;
        // The job is no longer here, so there is nothing to copy.
        let Ok(job_dir) = self.job_dirs.of(job) else { return Ok(()) };
        let mut own = Location::here(job_dir.dir(), job).ok().filter(|_| !job_dir.is_other_users());
        let newest = match &mut own {
            Some(own) => own.newest(&[(subtask, Attempt(u32::MAX))], || Ok(())).unwrap_or_default(),
            None => self.others.newest(key).map(|restart| (subtask, restart)).into_iter().collect(),
        };
        let Some((_, restart)) = newest.first().copied() else { return Ok(()) };
        if self.sent.get(&key).is_some_and(|sent| sent.0 == node.name && sent.1 == restart) {
            return Ok(());
        }
        there.turn_to(job);
        // `false` if the checkpoint was removed meanwhile: a newer one exists and will be reported.
        let is_copied = match &mut own {
            Some(own) => copy(own, there, subtask, restart)?,
            None => give(&job_dir, there, subtask, restart)?,
        };
        if is_copied {
            debug!(%job, %subtask, %restart, node = %node.name, "a checkpoint is copied");
            self.sent.insert(key, (node.name.clone(), restart));
        }
        Ok(())
    }

    /// Tells the nodes with copies that the jobs are still needed.
    fn refresh(&self) {
        let jobs: BTreeSet<(JobUuid, String)> =
            self.sent.iter().map(|((job, _), (name, _))| (*job, name.clone())).collect();
        for (job, name) in jobs {
            self.say_to(&BTreeSet::from([name]), &FromData::ListCopies { job, below: Vec::new() });
        }
    }

    /// Sends a message to these nodes, ignoring errors.
    fn say_to(&self, names: &BTreeSet<String>, message: &FromData) {
        for node in self.known_nodes.ring().iter().filter(|node| names.contains(&node.name)) {
            let said = || -> Option<()> {
                let mut conn = dial(&self.known_nodes.at(node)?).ok()?;
                let mut line = Line::dialled(&mut conn, UP_NS).ok()?;
                line.say(message).ok()?;
                let _: ToData = line.hear(UP_NS).ok()?;
                line.close();
                Some(())
            };
            // Copies that could not be removed this way expire.
            let _ = said();
        }
    }
}
