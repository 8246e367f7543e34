//! Reservations that an operator has made: nodes that for some time only jobs which name the reservation may use. To
//! all other jobs a reservation is a `MaintenanceWindow`. `backfill.rs` has the reservations that a scheduling pass
//! makes.

use crate::cluster::priority::policy::{AllowList, SchedulingPolicy, SiteCalendar};
use crate::cluster::request::Request;
use crate::cluster::{JobId, SiteRules, Tables};
use dc_model::cluster::PolicyRequest;
use dc_model::{StopReason, Tick};
use std::ops::Range;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OperatorReservation {
    pub name: String,
    pub nodes: AllowList<String>,
    pub users: AllowList<u32>,
    /// Admitted accounts, including their descendants.
    pub accounts: AllowList<String>,
}

impl SchedulingPolicy {
    pub(crate) fn reservation_of(&self, request: &PolicyRequest) -> Option<usize> {
        self.operator_reservations.iter().position(|reservation| reservation.name == request.reservation)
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
    /// The period of the operator's reservation with this index; `0..0` if it is long over.
    pub(crate) fn reservation_window(&self, reservation: usize) -> Range<Tick> {
        match self.maintenance.iter().find(|window| window.reservation == Some(reservation)) {
            Some(window) => window.during.clone(),
            None => 0..0,
        }
    }
}

impl SiteRules<'_> {
    /// The reservation that ends first among those in which jobs run, and when.
    pub(crate) fn next_reservation_end(self) -> Option<(Tick, usize)> {
        let running = self.tables.queue_index.jobs_in_reservations();
        let first_from =
            |at: usize| running.range((at, JobId::MIN)..).next().map(|(reservation, _)| *reservation);
        std::iter::successors(first_from(0), |at| first_from(at + 1))
            .map(|at| (self.tables.queue_index.calendar().reservation_window(at).end, at))
            .min()
    }
}

/// Stops the jobs of reservations that are over, as at a time limit.
pub(crate) fn stop_jobs_of_ended_reservations(tables: &mut Tables, now: Tick) -> Vec<Request> {
    let mut requests = Vec::new();
    while let Some((end, at)) = tables.rules().next_reservation_end()
        && end <= now
    {
        let why = format!(
            "stopped at the end of reservation {}",
            tables.queue_index.policy().operator_reservations[at].name
        );
        let jobs: Vec<JobId> = tables
            .queue_index
            .jobs_in_reservations()
            .range((at, JobId::MIN)..(at + 1, JobId::MIN))
            .map(|(_, id)| *id)
            .collect();
        for id in jobs {
            tables.queue_index.remove_from_reservation(at, id);
            requests.push(Request::StopJob { job: id, reason: StopReason::TimeLimit, why: why.clone() });
            requests.push(Request::FreeAllocation { job: id, reason: StopReason::TimeLimit });
        }
    }
    requests
}
