//! A thread that watches the jobs' memory, and has dc-exec tell the kernel whom to protect and whom to kill first.

use super::{MemoryGroups, NodeMemory, orders};
use crate::daemon::WorkerMessage;
use dc_exec::MemoryOrder;
use dc_model::JobUuid;
use dc_model::cluster::node_jobs::{BOOKINGS_QUESTION, NodeJobList};
use dc_starter::client::dc_exec_client::{DcExecClient, DcExecClientError, UserJob};
use dc_sys::mailbox::Mailbox;
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

/// The next look comes before jobs that take this many bytes in a millisecond have used up the rest.
const GROWTH_BYTES_PER_MS: u64 = 16 << 20;
const LOOK_INTERVAL_MS_MIN: u64 = 50;
const LOOK_INTERVAL_MS_MAX: u64 = 1000;
/// Bookings change, and a job starts new processes, so the question and the order are repeated this often.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

type Bookings = BTreeMap<JobUuid, u64>;

/// The thread ends when this is dropped.
#[derive(Debug)]
pub struct MemoryGuard(Sender<Bookings>);

struct Watch {
    memory: NodeMemory,
    groups: MemoryGroups,
    exec: DcExecClient,
    event_loop: Mailbox<WorkerMessage>,
    /// `None` until a scheduler has answered.
    bookings: Option<Bookings>,
    given: BTreeMap<JobUuid, MemoryOrder>,
    /// The jobs at the latest question, and its time.
    asked_about: BTreeMap<JobUuid, u32>,
    asked_at: Instant,
    last_error: String,
}

impl MemoryGuard {
    pub(in crate::daemon) fn start(
        memory: NodeMemory,
        exec: &DcExecClient,
        event_loop: Mailbox<WorkerMessage>,
    ) -> Option<Self> {
        let watch = Watch {
            memory,
            groups: MemoryGroups::find()?,
            exec: exec.clone(),
            event_loop,
            bookings: None,
            given: BTreeMap::new(),
            asked_about: BTreeMap::new(),
            asked_at: Instant::now(),
            last_error: String::new(),
        };
        let (sender, answers) = channel();
        std::thread::Builder::new().name("memory".to_owned()).spawn(move || watch.run(&answers)).ok()?;
        Some(Self(sender))
    }

    pub fn on_listed(&self, list: &NodeJobList) {
        if list.is_complete {
            let _ = self.0.send(list.bookings.iter().copied().collect());
        }
    }
}

impl Watch {
    fn run(mut self, answers: &Receiver<Bookings>) {
        loop {
            let used = self.groups.used_bytes();
            let free = self.memory.bound_bytes().saturating_sub(used);
            let mut wait = Duration::from_millis(
                (free / GROWTH_BYTES_PER_MS).clamp(LOOK_INTERVAL_MS_MIN, LOOK_INTERVAL_MS_MAX),
            );
            if let Err(error) = self.look(used) {
                if std::mem::replace(&mut self.last_error, error.to_string()) != self.last_error {
                    tracing::warn!("the memory of jobs is not protected: {error}");
                }
                wait = REFRESH_INTERVAL;
            }
            match answers.recv_timeout(wait) {
                Ok(bookings) => self.bookings = Some(bookings),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn look(&mut self, used: u64) -> Result<(), DcExecClientError> {
        let bound = self.memory.bound_bytes();
        // systemd resets the limit when it reloads its units.
        let is_bounded = self.groups.limit_bytes() == Some(bound);
        if is_bounded && self.groups.charged_bytes() < bound / 4 {
            return Ok(());
        }
        let jobs = self.groups.jobs();
        if jobs != self.asked_about || self.asked_at.elapsed() >= REFRESH_INTERVAL {
            self.asked_about.clone_from(&jobs);
            self.asked_at = Instant::now();
            self.given
                .retain(|job, order| jobs.contains_key(job) && !(order.dies_first && used >= bound / 4));
            self.event_loop.push(WorkerMessage::ListJobs { number: BOOKINGS_QUESTION });
        }
        let booked = match &self.bookings {
            _ if jobs.is_empty() => &Bookings::new(),
            Some(bookings) => bookings,
            None => return Ok(()),
        };
        // Jobs from before the reserve keep what they have, and what they were promised.
        if !is_bounded && used.max(booked.values().sum()) <= self.memory.offered_bytes() {
            self.exec.bound_memory(bound)?;
        }
        // Nobody needs a mark while most of the charge is cache.
        let used_by = |job| if used < bound / 4 { 0 } else { self.groups.used_by(job, jobs[&job]) };
        let mut orders =
            Vec::from_iter(orders(&jobs.keys().map(|job| (*job, used_by(*job))).collect(), booked));
        orders.sort_by_key(|(_, order)| !order.dies_first);
        for (job, order) in orders {
            if self.given.insert(job, order) != Some(order) {
                self.exec.protect_memory(UserJob { job, uid: jobs[&job] }, order)?;
            }
        }
        Ok(())
    }
}
