//! Reservations that an operator has made: nodes that for some time only jobs which name the reservation may use. To
//! all other jobs a reservation is a `MaintenanceWindow`. `backfill.rs` has the reservations that a scheduling pass
//! makes.

use crate::cluster::Cluster;
use crate::cluster::control::tasks;
use crate::cluster::priority::limit_table::JobMembership;
use crate::cluster::priority::multifactor::PriorityKey;
use crate::cluster::priority::pending_queues::Subqueue;
use crate::cluster::priority::policy::{
    AllowList, MaintenanceWindow, SECOND_NS, SchedulingPolicy, SiteCalendar,
};
use crate::cluster::{ClusterAction, JobId, Tables};
use dc_model::cluster::PolicyRequest;
use dc_model::cluster::control::TaskChange;
use dc_model::{StopReason, SubtaskId, Tick};
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OperatorReservation {
    pub name: String,
    pub nodes: AllowList<String>,
    pub users: AllowList<u32>,
    /// Admitted accounts, including their descendants.
    pub accounts: AllowList<String>,
    /// The cores of each node; `None` for whole nodes.
    pub cores: Option<u32>,
    /// Whether the jobs of its users run in it without naming it, if they end in time.
    pub is_magnetic: bool,
}

impl SchedulingPolicy {
    pub(crate) fn reservation_of(&self, request: &PolicyRequest) -> Option<usize> {
        self.operator_reservations.iter().position(|reservation| reservation.name == request.reservation)
    }

    /// The cores of each node that the reservation of a request has, unless it has whole nodes.
    pub(crate) fn reserved_cores_of(&self, request: &PolicyRequest) -> Option<u32> {
        self.operator_reservations[self.reservation_of(request)?].cores
    }

    pub(crate) fn attracting_reservations(&self, job: JobMembership) -> Vec<usize> {
        let attracts = |at: &usize| {
            let reservation = &self.operator_reservations[*at];
            reservation.is_magnetic
                && self.lists_admit_user(&reservation.users, &reservation.accounts, job.uid, job.account)
        };
        (0..self.operator_reservations.len()).filter(attracts).collect()
    }

    /// Whether a window closes whole nodes. `core_caps.rs` has the reservations of some cores.
    pub(crate) fn closes_whole_nodes(&self, window: &MaintenanceWindow) -> bool {
        !matches!(window.reservation, Some(at) if self.operator_reservations[at].cores.is_some())
    }

    /// Why a job may not use the reservation that it names.
    pub(crate) fn reservation_refusal_reason(
        &self,
        uid: u32,
        account: usize,
        request: &PolicyRequest,
    ) -> Option<String> {
        let name = &request.reservation;
        if name.is_empty() {
            return None;
        }
        let Some(at) = self.reservation_of(request) else {
            return Some(format!("reservation {name} is not in dc.toml"));
        };
        let reservation = &self.operator_reservations[at];
        if self.lists_admit_user(&reservation.users, &reservation.accounts, uid, account) {
            return None;
        }
        Some(format!("reservation {name} is not open to the job's user or account"))
    }
}

impl SiteCalendar {
    fn windows_of(&self, reservation: usize) -> impl Iterator<Item = &Range<Tick>> {
        let windows = self.maintenance.iter().filter(move |window| window.reservation == Some(reservation));
        windows.map(|window| &window.during)
    }

    /// The present or next period of the operator's reservation with this index; `0..0` if it is over.
    pub(crate) fn reservation_window(&self, reservation: usize, now: Tick) -> Range<Tick> {
        self.windows_of(reservation).find(|during| during.end > now).cloned().unwrap_or(0..0)
    }

    /// When the jobs that run in a reservation are stopped: at the end of the last period that has begun.
    fn end_of_running_jobs(&self, reservation: usize, now: Tick) -> Tick {
        let begun = self.windows_of(reservation).take_while(|during| during.start <= now);
        match begun.last() {
            Some(during) => during.end,
            None => self.reservation_window(reservation, now).end,
        }
    }
}

impl Tables {
    /// The reservations that attract a job, are open, and last until its time limit.
    pub(super) fn open_attracting_reservations(&self, priority_key: PriorityKey) -> Vec<usize> {
        self.reservations_open_to(priority_key.id, self.queue_index.subqueue(priority_key.subqueue))
    }

    pub(crate) fn reservations_open_to(&self, id: JobId, subqueue: &Subqueue) -> Vec<usize> {
        let index = &self.queue_index;
        let mut open = subqueue.rules.attracted_by.clone();
        open.retain(|at| {
            let window = index.calendar().reservation_window(*at, index.now());
            let Some(duration) = self.duration_in_subqueue(id, subqueue) else { return false };
            window.contains(&index.now())
                && matches!(duration.limit_ns, Some(ns) if ns <= window.end - index.now())
        });
        open
    }

    /// The reservation that ends first among those in which jobs run, and when.
    pub(crate) fn next_reservation_end(&self) -> Option<(Tick, usize)> {
        let index = &self.queue_index;
        let running = index.jobs_in_reservations();
        let first_from =
            |at: usize| running.range((at, JobId::MIN)..).next().map(|(reservation, _)| *reservation);
        std::iter::successors(first_from(0), |at| first_from(at + 1))
            .map(|at| (index.calendar().end_of_running_jobs(at, index.now()), at))
            .min()
    }
}

/// Lowers the time limit of each running task of an array to the time that it has had. The other tasks keep waiting.
fn time_out_running_tasks(tables: &mut Tables, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
    let live = &tables.jobs[id].live;
    let mut by_seconds: BTreeMap<u32, Vec<SubtaskId>> = BTreeMap::new();
    for running in live.job.iter().flat_map(|job| job.all_running()) {
        let launched_at =
            live.node_shares.get(running.placement.node_share).and_then(|share| share.last_launch);
        let ran_s = now.saturating_sub(launched_at.unwrap_or(now)) / SECOND_NS;
        by_seconds.entry(u32::try_from(ran_s).unwrap_or(u32::MAX).max(1)).or_default().push(running.subtask);
    }
    for (seconds, subtasks) in by_seconds {
        tasks::change_tasks(tables, id, subtasks, TaskChange::TimeLimit { seconds }, out);
    }
}

impl Cluster {
    /// Stops the jobs of reservations that are over, as at a time limit.
    pub(crate) fn stop_jobs_of_ended_reservations(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some((end, at)) = self.tables.next_reservation_end()
            && end <= now
        {
            let why = format!(
                "stopped at the end of reservation {}",
                self.tables.queue_index.policy().operator_reservations[at].name
            );
            let jobs: Vec<JobId> = self
                .tables
                .queue_index
                .jobs_in_reservations()
                .range((at, JobId::MIN)..(at + 1, JobId::MIN))
                .map(|(_, id)| *id)
                .collect();
            for id in jobs {
                self.tables.queue_index.remove_from_reservation(at, id);
                if self.tables.is_scheduled_per_task(id) {
                    time_out_running_tasks(&mut self.tables, now, id, out);
                    continue;
                }
                self.stop_job(now, id, StopReason::TimeLimit, why.clone(), out);
                self.free_allocation(now, id, StopReason::TimeLimit, out);
            }
        }
    }
}
