//! The tables of licenses and reservations.

use super::accounts::DefinedNames;
use super::{keys, read_required};
use crate::NODES_MAX;
use crate::choices::KeywordValue;
use crate::reader::ConfigSection;
use dc_model::syntax::hostlist;
use jiff::ToSpan;
use jiff::civil::{Date, DateTime};
use std::collections::BTreeSet;
use std::ops::Range;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LicenseSettings {
    pub name: String,
    pub count: u64,
}

/// On which days a reservation begins again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recurrence {
    Daily,
    Weekdays,
    Weekends,
    Weekly,
}

impl Recurrence {
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Daily => "daily",
            Self::Weekdays => "weekdays",
            Self::Weekends => "weekends",
            Self::Weekly => "weekly",
        }
    }
}

impl KeywordValue for Recurrence {
    const ALL: &'static [(&'static str, Self)] = &[
        (Self::Daily.word(), Self::Daily),
        (Self::Weekdays.word(), Self::Weekdays),
        (Self::Weekends.word(), Self::Weekends),
        (Self::Weekly.word(), Self::Weekly),
    ];
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReservationSettings {
    pub name: String,
    /// A valid host list.
    pub nodes: String,
    /// The cores of each node; `None` for whole nodes.
    pub cores: Option<u64>,
    pub from: DateTime,
    pub until: DateTime,
    pub repeat: Option<Recurrence>,
    pub notice: u64,
    pub users: Option<Vec<String>>,
    pub accounts: Option<Vec<String>>,
    pub is_magnetic: bool,
}

impl ReservationSettings {
    /// The times of the reservation, in rising order: its first, and the repetitions that begin on these days.
    #[must_use]
    pub fn occurrences(&self, days: Range<Date>) -> Vec<Range<DateTime>> {
        let mut all = Vec::new();
        all.push(self.from..self.until);
        let Some(repeat) = self.repeat else { return all };
        let length = self.until.duration_since(self.from);
        for day in days.start.series(1.day()).take_while(|day| *day < days.end) {
            let is_weekend = day.weekday().to_monday_zero_offset() >= 5;
            let begins = match repeat {
                Recurrence::Daily => true,
                Recurrence::Weekdays => !is_weekend,
                Recurrence::Weekends => is_weekend,
                Recurrence::Weekly => day.weekday() == self.from.weekday(),
            };
            if begins && day > self.from.date() {
                let start = day.to_datetime(self.from.time());
                all.push(start..start.saturating_add(length));
            }
        }
        all
    }

    fn overlaps_in_time(&self, other: &Self) -> bool {
        // Repetitions have a period of at most a week.
        let later = self.from.max(other.from).date();
        let days = later.saturating_sub(8.days())..later.saturating_add(16.days());
        let others = other.occurrences(days.clone());
        let overlaps =
            |own: &Range<DateTime>| others.iter().any(|time| time.start < own.end && own.start < time.end);
        self.occurrences(days).iter().any(overlaps)
    }

    /// Describes a node that an earlier reservation has at the same time. Reservations of cores may share nodes.
    fn conflict_with(&self, before: &[Self]) -> Option<String> {
        let names = |list: &str| hostlist::parse(list, NODES_MAX).unwrap_or_default();
        let own: BTreeSet<String> = names(&self.nodes).into_iter().collect();
        for other in before {
            if self.cores.is_some() && other.cores.is_some() || !self.overlaps_in_time(other) {
                continue;
            }
            if let Some(node) = names(&other.nodes).into_iter().find(|node| own.contains(node)) {
                return Some(format!("{node} is in reservation {} at that time", other.name));
            }
        }
        None
    }
}

pub(super) fn read_license_table(section: &mut ConfigSection<'_, '_>, name: String) -> LicenseSettings {
    LicenseSettings { name, count: read_required(section, &keys::LICENSE_COUNT) }
}

pub(super) fn read_reservation_table(
    section: &mut ConfigSection<'_, '_>,
    name: String,
    accounts: &DefinedNames,
    before: &[ReservationSettings],
) -> ReservationSettings {
    if !section.has_key(&keys::RESERVATION_USERS) && !section.has_key(&keys::RESERVATION_ACCOUNTS) {
        section
            .add_problem(section.offset(), "[[reservations]] needs the key `users` or `accounts`".to_owned());
    }
    let from = read_required(section, &keys::RESERVATION_FROM);
    let until = read_required(section, &keys::RESERVATION_UNTIL);
    if until <= from && until != DateTime::ZERO {
        section.add_problem(section.last_offset(), "reservations.until must be later than from".to_owned());
    }
    let repeat = section.value(&keys::RESERVATION_REPEAT);
    let days_max = if repeat == Some(Recurrence::Weekly) { 7 } else { 1 };
    if repeat.is_some() && until > from.saturating_add(days_max.days()) {
        let message = "reservations.repeat: the reservation would begin again before it is over";
        section.add_problem(section.last_offset(), message.to_owned());
    }
    let nodes = read_required(section, &keys::RESERVATION_NODES);
    let nodes_offset = section.last_offset();
    let reservation = ReservationSettings {
        name,
        nodes,
        cores: section.value(&keys::RESERVATION_CORES),
        from,
        until,
        repeat,
        notice: section.value(&keys::RESERVATION_NOTICE),
        users: section.value(&keys::RESERVATION_USERS),
        accounts: accounts.read_list(section, &keys::RESERVATION_ACCOUNTS),
        is_magnetic: section.value(&keys::RESERVATION_MAGNETIC),
    };
    if let Some(why) = reservation.conflict_with(before) {
        section.add_problem(nodes_offset, format!("reservations.nodes: {why}"));
    }
    reservation
}
