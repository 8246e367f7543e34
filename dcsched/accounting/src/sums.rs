//! Sums over jobs for a period. Use is booked to the time in which it happened, so a job may count in several periods
//! with a part each. What happens once, such as a job's failure, counts where the job ends.

use crate::database::number_at;
use crate::interim::InterimUse;
use dc_model::cluster::query::accounting::{AccountingQuery, AccountingRow, AccountingTotals, NOT_ENDED_MS};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use rusqlite::Row;
use std::collections::BTreeMap;
use std::ops::Range;

const MONTH_KEY: &str = "month";

/// The columns in which an interim entry can differ from its job.
const LABEL_COLUMNS: [&str; 3] = ["account", "queue", "qos"];

macro_rules! summed_columns {
    ($($name:ident),+) => {
        /// The columns that [`PeriodSums::add`] reads before the keys.
        pub(crate) const SUMMED_COLUMNS: &[&str] = &[$(stringify!($name)),+];

        struct SummedJob {
            $($name: u64,)+
        }

        impl SummedJob {
            fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
                let mut columns = 0..;
                Ok(Self { $($name: number_at(row, columns.next().unwrap_or_default())?,)+ })
            }
        }
    };
}

summed_columns!(
    id,
    parent,
    status,
    submitted_ms,
    started_ms,
    ended_ms,
    runs,
    cells,
    restarts,
    cpu_ms,
    peak_bytes,
    cores,
    cpus,
    core_ms,
    charged_ms,
    lost_ms,
    saved_ms,
    gpu_ms,
    weighted,
    billing_ms
);

/// A time in which a job had cores, and its weight among the job's other such times.
struct Stretch {
    during: Range<u64>,
    weight: u64,
}

/// The part of a job's use, from 0 to 1, that falls into a period.
fn part_within(stretches: &[Stretch], period: &Range<u64>) -> f64 {
    let mut within = 0.0;
    let mut all = 0.0;
    for Stretch { during, weight } in stretches {
        let overlap_ms = during.end.min(period.end).saturating_sub(during.start.max(period.start));
        all += *weight as f64;
        if !during.is_empty() {
            within += *weight as f64 * overlap_ms as f64 / (during.end - during.start) as f64;
        } else if period.contains(&during.end) {
            within += *weight as f64;
        }
    }
    within / all
}

/// The time between two interim entries of a job, or all of its time.
struct Interval<'a> {
    during: Range<u64>,
    /// The parts, from 0 to 1, of the job's core time, GPU time and charge.
    parts: [f64; 3],
    /// The values of [`LABEL_COLUMNS`]; `None` for the job's own.
    labels: Option<&'a [String; 3]>,
}

impl SummedJob {
    fn charge_ms(&self) -> u64 {
        if self.weighted > 0 { self.billing_ms } else { self.core_ms }
    }

    fn intervals<'a>(&self, interims: &'a [InterimUse], whole: Range<u64>) -> Vec<Interval<'a>> {
        let totals = [self.core_ms, self.gpu_ms, self.charge_ms()];
        let mut intervals = Vec::new();
        let mut before = [0.0; 3];
        let mut from_ms = whole.start;
        // A job that is requeued after its end has several rows under one number.
        for interim in interims.iter().filter(|interim| whole.contains(&interim.at_ms)) {
            let mut parts = [0.0; 3];
            for (at, part) in parts.iter_mut().enumerate() {
                let so_far = (interim.used_ms[at] as f64 / totals[at].max(1) as f64).clamp(before[at], 1.0);
                *part = so_far - before[at];
                before[at] = so_far;
            }
            intervals.push(Interval { during: from_ms..interim.at_ms, parts, labels: Some(&interim.labels) });
            from_ms = interim.at_ms;
        }
        intervals.push(Interval {
            during: from_ms..whole.end,
            parts: before.map(|part| 1.0 - part),
            labels: None,
        });
        intervals
    }
}

/// A month of the scheduler's time zone.
#[derive(Default)]
struct Month {
    during: Range<u64>,
    name: String,
}

impl Month {
    fn containing(unix_ms: u64, zone: &TimeZone) -> Option<Self> {
        let day = zone.to_datetime(Timestamp::from_millisecond(unix_ms.try_into().ok()?).ok()?).date();
        let ms_of =
            |day: jiff::civil::Date| Some(zone.to_timestamp(day.into()).ok()?.as_millisecond().max(0) as u64);
        let during = ms_of(day.first_of_month())?..ms_of(day.last_of_month().tomorrow().ok()?)?;
        Some(Self { during, name: day.strftime("%Y-%m").to_string() })
    }
}

pub(crate) struct PeriodSums {
    period: Range<u64>,
    now_ms: u64,
    /// Which of the text fields of [`AccountingTotals`] are keys.
    keys: Vec<&'static str>,
    /// The query's accounts and queues, sorted. An empty list accepts all.
    wanted_labels: [Vec<String>; 2],
    /// Whether a script's core time is divided between it and its steps.
    splits_scripts: bool,
    zone: TimeZone,
    /// The month of the last job. The next is likely to have the same.
    month: Month,
    totals: BTreeMap<Vec<String>, AccountingTotals>,
    /// The key of the last job, whose buffers the next one uses.
    key: Vec<String>,
}

impl PeriodSums {
    pub fn new(query: &AccountingQuery, now_ms: u64, zone: TimeZone) -> Self {
        let is_key = |name: &str| query.group_by.iter().any(|key| key == name);
        let selects_steps = !(query.ids.is_empty() && query.names.is_empty() && query.states.is_empty());
        let mut wanted_labels = [query.accounts.clone(), query.queues.clone()];
        wanted_labels.iter_mut().for_each(|names| names.sort_unstable());
        Self {
            wanted_labels,
            period: query.start_key[0]..query.until_ms.min(NOT_ENDED_MS),
            now_ms,
            keys: AccountingTotals::TEXT_FIELDS.iter().copied().filter(|name| is_key(name)).collect(),
            splits_scripts: !query.without_steps && (is_key("kernel") || selects_steps),
            zone,
            month: Month::default(),
            totals: BTreeMap::new(),
            key: vec![String::new(); AccountingTotals::TEXT_FIELDS.len()],
        }
    }

    /// The columns that [`Self::add`] reads after [`SUMMED_COLUMNS`].
    pub fn key_columns(&self) -> impl Iterator<Item = &'static str> {
        let keys = self.keys.iter().copied().filter(|name| *name != MONTH_KEY);
        LABEL_COLUMNS.into_iter().take(self.wanted_labels.len()).chain(keys)
    }

    pub fn count(&self) -> usize {
        self.totals.len()
    }

    /// Adds a job. `parts_of` gives the start, end and core time of each of its runs or tasks.
    pub fn add(
        &mut self,
        row: &Row<'_>,
        interims: &BTreeMap<u64, Vec<InterimUse>>,
        parts_of: impl FnOnce(u64) -> rusqlite::Result<Vec<[u64; 3]>>,
    ) -> rusqlite::Result<()> {
        let job = SummedJob::read(row)?;
        let has_ended = job.ended_ms != NOT_ENDED_MS;
        let end_ms = if has_ended { job.ended_ms } else { self.now_ms.max(job.started_ms) };
        let start_ms = if job.started_ms == 0 { end_ms } else { job.started_ms.min(end_ms) };
        // The start of a job that ran again may be that of its last run.
        let earliest_ms = if job.runs > 0 || !has_ended { job.submitted_ms.min(start_ms) } else { start_ms };
        let month_at = AccountingTotals::TEXT_FIELDS
            .iter()
            .position(|name| *name == MONTH_KEY && self.keys.contains(name));
        let interims = interims.get(&job.id).map(Vec::as_slice).unwrap_or_default();
        let mut parts_of = Some(parts_of);
        let mut stretches = vec![Stretch { during: start_ms..end_ms, weight: 1 }];
        for Interval { during, parts, labels } in job.intervals(interims, earliest_ms..end_ms + 1) {
            if !self.enter_labels(row, labels)? {
                continue;
            }
            let mut from_ms = during.start.max(self.period.start);
            let until_ms = during.end.min(self.period.end);
            while from_ms < until_ms {
                let mut piece = from_ms..until_ms;
                if let Some(at) = month_at {
                    piece.end = piece.end.min(self.enter_month(from_ms, at));
                }
                let mut within = 1.0;
                if piece != during {
                    if let Some(parts_of) = parts_of.take() {
                        self.replace_by_parts(&mut stretches, parts_of(job.id)?);
                    }
                    let all = part_within(&stretches, &during);
                    within = if all > 0.0 {
                        part_within(&stretches, &piece) / all
                    } else {
                        f64::from(piece.start == during.start)
                    };
                }
                self.add_part(&job, parts.map(|part| part * within), has_ended && piece.contains(&end_ms));
                from_ms = piece.end;
            }
        }
        Ok(())
    }

    /// Puts a row's texts into the key, or these labels in place of its own. Returns whether the query wants them.
    fn enter_labels(&mut self, row: &Row<'_>, labels: Option<&[String; 3]>) -> rusqlite::Result<bool> {
        let mut column = SUMMED_COLUMNS.len();
        let mut next_text = |name: &str| -> rusqlite::Result<&str> {
            column += 1;
            match labels.zip(LABEL_COLUMNS.iter().position(|label| *label == name)) {
                Some((labels, at)) => Ok(&labels[at]),
                None => Ok(row.get_ref(column - 1)?.as_str()?),
            }
        };
        for (name, wanted) in LABEL_COLUMNS.iter().zip(&self.wanted_labels) {
            let text = next_text(name)?;
            if !wanted.is_empty() && wanted.binary_search_by(|other| other.as_str().cmp(text)).is_err() {
                return Ok(false);
            }
        }
        for (name, key) in AccountingTotals::TEXT_FIELDS.iter().zip(&mut self.key) {
            if *name != MONTH_KEY && self.keys.contains(name) {
                match next_text(name)? {
                    "" if *name == "qos" => dc_model::cluster::PolicyRequest::DEFAULT_QOS.clone_into(key),
                    text => text.clone_into(key),
                }
            }
        }
        Ok(true)
    }

    /// Puts the month of this time into the key, and returns its end.
    fn enter_month(&mut self, unix_ms: u64, key_index: usize) -> u64 {
        if !self.month.during.contains(&unix_ms) {
            let found = Month::containing(unix_ms, &self.zone).filter(|month| month.during.end > unix_ms);
            self.month = found.unwrap_or(Month { during: unix_ms..u64::MAX, name: String::new() });
        }
        self.month.name.clone_into(&mut self.key[key_index]);
        self.month.during.end
    }

    fn replace_by_parts(&self, stretches: &mut Vec<Stretch>, mut parts: Vec<[u64; 3]>) {
        parts.retain(|[started_ms, _, core_ms]| *started_ms > 0 && *core_ms > 0);
        if !parts.is_empty() {
            stretches.clear();
        }
        for [started_ms, ended_ms, core_ms] in parts {
            let end_ms = if ended_ms == NOT_ENDED_MS { self.now_ms } else { ended_ms };
            stretches.push(Stretch { during: started_ms.min(end_ms)..end_ms, weight: core_ms });
        }
    }

    fn add_part(&mut self, job: &SummedJob, [part, gpu_part, charge_part]: [f64; 3], ends_here: bool) {
        if !ends_here && (part <= 0.0 || job.core_ms == 0) {
            return;
        }
        if !self.totals.contains_key(&self.key) {
            self.totals.insert(self.key.clone(), AccountingTotals::default());
        }
        let Some(sum) = self.totals.get_mut(&self.key) else { return };
        let add_part_of = |sum: &mut u64, whole: u64, part: f64| {
            let amount = if part < 1.0 { (whole as f64 * part).round() as u64 } else { whole };
            *sum = sum.saturating_add(amount);
        };
        let add = |sum: &mut u64, whole: u64| add_part_of(sum, whole, part);
        if ends_here {
            sum.jobs += 1;
            sum.failed += u64::from(job.status != 0);
            sum.cells = sum.cells.saturating_add(job.cells);
            sum.restarts = sum.restarts.saturating_add(job.restarts);
        }
        sum.peak_bytes = sum.peak_bytes.max(job.peak_bytes);
        add(&mut sum.cpu_ms, job.cpu_ms);
        add(&mut sum.lost_ms, job.lost_ms);
        add(&mut sum.saved_ms, job.saved_ms);
        if self.splits_scripts {
            add(&mut sum.core_ms, job.charged_ms);
        }
        // A script's row has the core time, the GPU time and the charge of its steps.
        if job.parent == 0 {
            if !self.splits_scripts {
                add(&mut sum.core_ms, job.core_ms.max(job.charged_ms));
            }
            add_part_of(&mut sum.gpu_ms, job.gpu_ms, gpu_part);
            add_part_of(&mut sum.billing_ms, job.charge_ms(), charge_part);
            let cpus_per_core = job.cpus.max(job.cores).max(1) as f64 / job.cores.max(1) as f64;
            add(&mut sum.allocated_cpu_ms, (job.core_ms as f64 * cpus_per_core) as u64);
        }
    }

    pub fn into_totals(self) -> Vec<AccountingTotals> {
        let mut all = Vec::with_capacity(self.totals.len());
        for (key, mut totals) in self.totals {
            for (field, text) in totals.fields_mut().1.into_iter().zip(key) {
                *field = text;
            }
            all.push(totals);
        }
        all
    }
}
