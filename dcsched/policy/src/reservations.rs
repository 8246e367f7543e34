//! Reservations that an operator has made: nodes that for some time only jobs which name the reservation may use. To
//! all other jobs a reservation is a `MaintenanceWindow`.

use crate::limit_table::JobMembership;
use crate::policy::{AllowList, MaintenanceWindow, SchedulingPolicy, SiteCalendar};
use dc_model::Tick;
use dc_model::cluster::PolicyRequest;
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
    pub fn reservation_of(&self, request: &PolicyRequest) -> Option<usize> {
        self.operator_reservations.iter().position(|reservation| reservation.name == request.reservation)
    }

    /// The cores of each node that the reservation of a request has, unless it has whole nodes.
    pub fn reserved_cores_of(&self, request: &PolicyRequest) -> Option<u32> {
        self.operator_reservations[self.reservation_of(request)?].cores
    }

    pub fn attracting_reservations(&self, job: JobMembership) -> Vec<usize> {
        let attracts = |at: &usize| {
            let reservation = &self.operator_reservations[*at];
            reservation.is_magnetic
                && self.lists_admit_user(&reservation.users, &reservation.accounts, job.uid, job.account)
        };
        (0..self.operator_reservations.len()).filter(attracts).collect()
    }

    /// Whether a window closes whole nodes. A reservation may have only some of their cores.
    pub fn closes_whole_nodes(&self, window: &MaintenanceWindow) -> bool {
        !matches!(window.reservation, Some(at) if self.operator_reservations[at].cores.is_some())
    }

    /// Why a job may not use the reservation that it names.
    pub fn reservation_refusal_reason(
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
    pub fn reservation_window(&self, reservation: usize, now: Tick) -> Range<Tick> {
        self.windows_of(reservation).find(|during| during.end > now).cloned().unwrap_or(0..0)
    }

    /// When the jobs that run in a reservation are stopped: at the end of the last period that has begun.
    pub fn end_of_running_jobs(&self, reservation: usize, now: Tick) -> Tick {
        let begun = self.windows_of(reservation).take_while(|during| during.start <= now);
        match begun.last() {
            Some(during) => during.end,
            None => self.reservation_window(reservation, now).end,
        }
    }
}
