//! Converts the local times of dc.toml into the core's calendar, for a month ahead.

use dc_config::policy::{ReservationSettings, WeeklyHours};
use dc_model::Tick;
use dc_model::cluster::BudgetPeriod;
use dcsched_core::cluster::{BudgetPeriodStart, MaintenanceWindow, SiteCalendar};
use jiff::civil::{Date, DateTime};
use jiff::{ToSpan, ZonedDateTime};
use std::collections::BTreeSet;
use std::ops::Range;

/// Number of days for which opening hours, repeated reservations and the budgets' periods are computed.
const DAYS_AHEAD: i64 = 31;
/// The last time of a weekly reservation began at most so many days ago. Its jobs may still have to be stopped.
const DAYS_BEHIND: i64 = 8;

/// The rules of a site that depend on the date. The windows have no times.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct DatedRules {
    pub hours: Vec<Option<Vec<WeeklyHours>>>,
    pub maintenance: Vec<(Range<DateTime>, MaintenanceWindow)>,
    pub reservations: Vec<(ReservationSettings, MaintenanceWindow)>,
    pub budget_periods: BTreeSet<BudgetPeriod>,
}

/// The first day of the period that has this day.
pub(super) fn first_day_of(period: BudgetPeriod, day: Date) -> Date {
    match period {
        BudgetPeriod::Day => day,
        BudgetPeriod::Week => day.saturating_sub(day.weekday().to_monday_zero_offset().days()),
        BudgetPeriod::Month => day.first_of_month(),
        BudgetPeriod::Quarter => day.first_of_month().saturating_sub(((day.month() - 1) % 3).months()),
        BudgetPeriod::Year => day.first_of_year(),
    }
}

/// One instant, as a local time and on the scheduler's axis.
pub(super) struct LocalClock<'a> {
    pub local: &'a ZonedDateTime,
    pub now: Tick,
}

impl LocalClock<'_> {
    fn tick(&self, time: DateTime) -> Tick {
        let Ok(at) = self.local.time_zone().to_timestamp(time) else { return Tick::MAX };
        let ns = i128::from(self.now) + at.as_nanosecond() - self.local.timestamp().as_nanosecond();
        Tick::try_from(ns.max(0)).unwrap_or(Tick::MAX)
    }

    fn day(&self, days_ahead: i64) -> Date {
        self.local.date().saturating_add(days_ahead.days())
    }

    fn open_windows(&self, all: &[WeeklyHours]) -> Vec<Range<Tick>> {
        let mut windows = Vec::new();
        for day in (-1..=DAYS_AHEAD).map(|days| self.day(days)) {
            let at =
                |minutes: u16| self.tick(DateTime::from(day).saturating_add(i64::from(minutes).minutes()));
            for hours in
                all.iter().filter(|hours| hours.opens_on(day.weekday().to_monday_zero_offset() as usize))
            {
                windows.push(at(hours.minutes.0)..at(hours.minutes.1));
            }
        }
        windows.retain(|window| !window.is_empty());
        windows.sort_by_key(|window| window.start);
        windows
    }

    fn period_starts(&self, period: BudgetPeriod) -> Vec<BudgetPeriodStart> {
        let firsts: BTreeSet<Date> =
            (0..=DAYS_AHEAD).map(|days| first_day_of(period, self.day(days))).collect();
        let start = |day: Date| BudgetPeriodStart {
            at: self.tick(day.into()),
            first_day: u32::from(day.year().unsigned_abs()) * 10_000
                + day.month() as u32 * 100
                + day.day() as u32,
        };
        firsts.into_iter().map(start).collect()
    }

    fn window_at(&self, window: &MaintenanceWindow, time: &Range<DateTime>) -> MaintenanceWindow {
        MaintenanceWindow { during: self.tick(time.start)..self.tick(time.end), ..window.clone() }
    }
}

impl DatedRules {
    pub fn calendar(&self, clock: &LocalClock<'_>) -> SiteCalendar {
        let mut calendar = SiteCalendar::default();
        for hours in &self.hours {
            calendar.open_windows.push(hours.as_ref().map(|hours| clock.open_windows(hours)));
        }
        for &period in &self.budget_periods {
            calendar.budget_periods.insert(period, clock.period_starts(period));
        }
        calendar
            .maintenance
            .extend(self.maintenance.iter().map(|(time, window)| clock.window_at(window, time)));
        calendar.maintenance.retain(|window| window.during.end > clock.now);
        for (reservation, window) in &self.reservations {
            let times = reservation.occurrences(clock.day(-DAYS_BEHIND)..clock.day(DAYS_AHEAD));
            let over = times.partition_point(|time| clock.tick(time.end) <= clock.now);
            let kept = if reservation.repeat.is_some() { over.saturating_sub(1) } else { over };
            calendar.maintenance.extend(times[kept..].iter().map(|time| clock.window_at(window, time)));
            if reservation.repeat.is_some() {
                calendar.incomplete_from = Some(clock.tick(clock.day(DAYS_AHEAD - DAYS_BEHIND).into()));
            }
        }
        calendar
    }
}
