//! Accounting: what a job used, sums over jobs, and queries for both (docs/design/accounting.md).

use crate::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError, TruncatedText};
use crate::usage::UsageTotals;
use crate::wire::fields::{ListedJobs, Texts};
use serde::{Deserialize, Serialize};

/// The maximum length of a text field of an accounting row, in bytes.
pub const ROW_TEXT_BYTES_MAX: usize = 1024;
/// The maximum length of the text fields added after [`AccountingRow::ORIGINAL_FIELD_COUNTS`], in bytes, so that a page
/// of rows fits into a message.
const ADDED_TEXT_BYTES_MAX: usize = 256;
/// Maximum number of jobs in one reply.
pub const JOBS_PER_PAGE: usize = 1500;
/// Maximum number of values in one filter.
pub const FILTER_VALUES_MAX: usize = 1000;
/// With the other filters this stays below SQLite's 32,766 variables.
const FILTER_ACCOUNTS_MAX: usize = 20_000;
/// `ended_ms` of a job that has not ended; also the largest number that the database holds.
pub const NOT_ENDED_MS: u64 = i64::MAX as u64;
/// `state` of a run that was stopped to be repeated, without a fault of its own.
pub const REQUEUED_STATE: &str = "requeued";

/// A row of accounting data: numbers and texts. Messages and the database have its fields in this order.
pub trait AccountingRow: Default {
    const NUMBER_FIELDS: &[&str];
    const TEXT_FIELDS: &[&str];
    /// How many number and text fields the row had when first released. Fields added later are encoded separately.
    const ORIGINAL_FIELD_COUNTS: (usize, usize);

    fn fields(&self) -> (Vec<u64>, Vec<&str>);

    fn fields_mut(&mut self) -> (Vec<&mut u64>, Vec<&mut String>);

    fn put_original_fields(&self, w: &mut ByteWriter) {
        let (numbers, texts) = self.fields();
        numbers[..Self::ORIGINAL_FIELD_COUNTS.0].iter().for_each(|number| w.u64(*number));
        texts[..Self::ORIGINAL_FIELD_COUNTS.1]
            .iter()
            .for_each(|text| TruncatedText::<ROW_TEXT_BYTES_MAX>::put_str(text, w));
    }

    fn get_original_fields(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let mut row = Self::default();
        let (numbers, texts) = row.fields_mut();
        for number in numbers.into_iter().take(Self::ORIGINAL_FIELD_COUNTS.0) {
            *number = r.u64()?;
        }
        for text in texts.into_iter().take(Self::ORIGINAL_FIELD_COUNTS.1) {
            *text = TruncatedText::<ROW_TEXT_BYTES_MAX>::get(r)?;
        }
        Ok(row)
    }

    fn has_added_fields(&self) -> bool {
        let (numbers, texts) = self.fields();
        numbers[Self::ORIGINAL_FIELD_COUNTS.0..].iter().any(|number| *number > 0)
            || texts[Self::ORIGINAL_FIELD_COUNTS.1..].iter().any(|text| !text.is_empty())
    }

    /// Writes the added numbers, then the added texts, each preceded by their count.
    fn put_added_fields(&self, w: &mut ByteWriter) {
        let (numbers, texts) = self.fields();
        w.u8((numbers.len() - Self::ORIGINAL_FIELD_COUNTS.0) as u8);
        numbers[Self::ORIGINAL_FIELD_COUNTS.0..].iter().for_each(|number| w.u64(*number));
        w.u8((texts.len() - Self::ORIGINAL_FIELD_COUNTS.1) as u8);
        texts[Self::ORIGINAL_FIELD_COUNTS.1..]
            .iter()
            .for_each(|text| TruncatedText::<ADDED_TEXT_BYTES_MAX>::put_str(text, w));
    }

    /// Reads the fields that were added after the row's first release, skipping those that this release does not know.
    fn get_added_fields(&mut self, r: &mut ByteReader<'_>) -> Result<(), DecodeError> {
        let (mut numbers, mut texts) = self.fields_mut();
        for at in 0..usize::from(r.u8()?) {
            let read = r.u64()?;
            numbers
                .get_mut(Self::ORIGINAL_FIELD_COUNTS.0 + at)
                .into_iter()
                .for_each(|number| **number = read);
        }
        for at in 0..usize::from(r.u8()?) {
            let read = TruncatedText::<ADDED_TEXT_BYTES_MAX>::get(r)?;
            texts
                .get_mut(Self::ORIGINAL_FIELD_COUNTS.1 + at)
                .into_iter()
                .for_each(|text| text.clone_from(&read));
        }
        Ok(())
    }
}

/// A row in a message.
pub(crate) struct RowLayout;
crate::layout!([R: AccountingRow] RowLayout: R, 2,
|row, w| {
    row.put_original_fields(w);
    row.put_added_fields(w);
},
|r| {
    let mut row = R::get_original_fields(r)?;
    row.get_added_fields(r)?;
    Ok(row)
});

macro_rules! row {
    ($(#[$doc:meta])* $name:ident { numbers: $($number:ident),+; texts: $($text:ident),+; }) => {
        $crate::cluster::query::accounting::row! {
            $(#[$doc])*
            $name { numbers: $($number),+; texts: $($text),+; first: (Self::NUMBER_FIELDS.len(), Self::TEXT_FIELDS.len()); }
        }
    };
    ($(#[$doc:meta])* $name:ident { numbers: $($number:ident),+; texts: $($text:ident),+; first: $first:expr; }) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Default, Debug)]
        pub struct $name {
            $(pub $number: u64,)+
            $(pub $text: String,)+
        }

        $crate::wire::fields::sent_as_stored!($name as $crate::cluster::query::accounting::RowLayout);

        impl AccountingRow for $name {
            const NUMBER_FIELDS: &[&str] = &[$(stringify!($number)),+];
            const TEXT_FIELDS: &[&str] = &[$(stringify!($text)),+];
            const ORIGINAL_FIELD_COUNTS: (usize, usize) = $first;

            fn fields(&self) -> (Vec<u64>, Vec<&str>) {
                (vec![$(self.$number),+], vec![$(&self.$text),+])
            }

            fn fields_mut(&mut self) -> (Vec<&mut u64>, Vec<&mut String>) {
                (vec![$(&mut self.$number),+], vec![$(&mut self.$text),+])
            }
        }
    };
}

pub(crate) use row;

row! {
    /// The accounting entry of one job, or of tasks of an array; docs/design/accounting.md describes the fields.
    AccountingEntry {
        numbers: id, parent, position, uid, status, submitted_ms, started_ms, ended_ms, elapsed_ms, limit_ms, cores, nodes,
            subtasks, cells, balance_permille, restarts, cpu_ms, asked_bytes, peak_bytes, core_ms, charged_ms,
            lost_ms, saved_ms, preemptions, preempted_by, gpus, gpu_ms, signal, mem_bytes, weighted, billing_milli, billing_ms,
            cpus, batch_cpus, batch_bytes, batch_gpus, rank_peak_bytes, read_bytes, written_bytes, gpu_busy_ms,
            gpu_peak_bytes, steps_cpu_ms, steps_read_bytes, steps_written_bytes, steps_gpu_busy_ms, eligible_ms,
            number, run, runs, interactive;
        texts: name, user, account, queue, kernel, state, nodelist, tasks, qos, reservation, licenses, features, comment,
            wckey, step, cause, batch_host, peak_host;
        first: (23, 8);
    }
}

impl AccountingEntry {
    /// Sets the highest billing and the charge. They are stored only if they differ from the cores and the core time.
    #[must_use]
    pub fn with_billing(self, billing_milli: u64, billing_ms: u64) -> Self {
        if (billing_milli, billing_ms) == (self.cores.saturating_mul(1000), self.core_ms) {
            return Self { weighted: 0, billing_milli: 0, billing_ms: 0, ..self };
        }
        Self { weighted: 1, billing_milli, billing_ms, ..self }
    }

    /// What the job and its steps have used.
    #[must_use]
    pub fn usage_with_steps(&self) -> UsageTotals {
        UsageTotals {
            cpu_us: self.cpu_ms.saturating_add(self.steps_cpu_ms).saturating_mul(1000),
            read_bytes: self.read_bytes.saturating_add(self.steps_read_bytes),
            written_bytes: self.written_bytes.saturating_add(self.steps_written_bytes),
            gpu_us: self.gpu_busy_ms.saturating_add(self.steps_gpu_busy_ms).saturating_mul(1000),
            peak_bytes: self.peak_bytes,
            // Entries of earlier releases have only the peak of a process.
            rank_peak_bytes: if self.rank_peak_bytes > 0 { self.rank_peak_bytes } else { self.peak_bytes },
            gpu_peak_bytes: self.gpu_peak_bytes,
        }
    }

    /// Whether the entry is that of a run which was stopped, so that its job or task runs again.
    #[must_use]
    pub fn is_interrupted_run(&self) -> bool {
        self.run > 0 && self.runs == 0
    }

    /// The entry without the time and usage that an `earlier` entry of the same job has. Peaks stay.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let added = |counter: fn(&Self) -> u64| counter(self).saturating_sub(counter(earlier));
        let entry = Self {
            elapsed_ms: added(|entry| entry.elapsed_ms),
            cells: added(|entry| entry.cells),
            cpu_ms: added(|entry| entry.cpu_ms),
            core_ms: added(|entry| entry.core_ms),
            charged_ms: added(|entry| entry.charged_ms),
            lost_ms: added(|entry| entry.lost_ms),
            preemptions: added(|entry| entry.preemptions),
            gpu_ms: added(|entry| entry.gpu_ms),
            read_bytes: added(|entry| entry.read_bytes),
            written_bytes: added(|entry| entry.written_bytes),
            gpu_busy_ms: added(|entry| entry.gpu_busy_ms),
            steps_cpu_ms: added(|entry| entry.steps_cpu_ms),
            steps_read_bytes: added(|entry| entry.steps_read_bytes),
            steps_written_bytes: added(|entry| entry.steps_written_bytes),
            steps_gpu_busy_ms: added(|entry| entry.steps_gpu_busy_ms),
            ..self.clone()
        };
        entry.with_billing(self.peak_billing_milli(), added(Self::charge_ms))
    }

    /// The value of `SLURM_JOB_ID` in the job or task.
    #[must_use]
    pub fn job_number(&self) -> u64 {
        if self.number > 0 {
            return self.number;
        }
        let single_task = self.tasks.trim_matches(['[', ']']).parse().ok();
        crate::slurm::job_id(self.id, single_task)
    }

    /// The job's CPUs as Slurm's commands count them.
    #[must_use]
    pub fn cpu_count(&self) -> u64 {
        self.cpus.max(self.cores)
    }

    /// The job's highest billing, in thousandths of a core.
    #[must_use]
    pub fn peak_billing_milli(&self) -> u64 {
        if self.weighted == 0 { self.cores.saturating_mul(1000) } else { self.billing_milli }
    }

    /// The job's charge in core-ms. A step has none: its script pays.
    #[must_use]
    pub fn charge_ms(&self) -> u64 {
        match (self.parent, self.weighted) {
            (0, 0) => self.core_ms,
            (0, _) => self.billing_ms,
            _ => 0,
        }
    }
}

row! {
    /// Accounting totals over the jobs that agree in the text fields. Fields that the query does not group by are
    /// empty.
    AccountingTotals {
        numbers: jobs, failed, cells, restarts, cpu_ms, peak_bytes, core_ms, lost_ms, saved_ms, gpu_ms, billing_ms,
            allocated_cpu_ms;
        texts: user, account, queue, kernel, month, qos;
        first: (9, 5);
    }
}

/// Selects jobs from the accounting database. An empty list accepts every value.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct AccountingQuery {
    /// Selects these jobs and their steps.
    #[serde(deserialize_with = "ListedJobs::deserialize")]
    pub ids: Vec<u64>,
    #[serde(deserialize_with = "ListedJobs::deserialize")]
    pub uids: Vec<u64>,
    #[serde(with = "Texts::<ROW_TEXT_BYTES_MAX>")]
    pub names: Vec<String>,
    #[serde(with = "Texts::<ROW_TEXT_BYTES_MAX>")]
    pub accounts: Vec<String>,
    #[serde(with = "Texts::<ROW_TEXT_BYTES_MAX>")]
    pub queues: Vec<String>,
    #[serde(with = "Texts::<ROW_TEXT_BYTES_MAX>")]
    pub states: Vec<String>,
    pub without_steps: bool,
    /// Lower bound on (`ended_ms`, `id`, `position`), the key by which replies are sorted.
    pub start_key: [u64; 3],
    /// Restricts rows of single array tasks to these `position`s.
    #[serde(deserialize_with = "ListedJobs::deserialize")]
    pub positions: Vec<u64>,
    /// Upper time bound: listed jobs were submitted before this time; sums have the use before it.
    pub until_ms: u64,
    /// Text fields of [`AccountingTotals`] to group by; if empty, jobs are listed.
    #[serde(with = "Texts::<ROW_TEXT_BYTES_MAX>")]
    pub group_by: Vec<String>,
    /// Selects the tasks with these job numbers.
    #[serde(deserialize_with = "ListedJobs::deserialize")]
    pub numbers: Vec<u64>,
    /// Lists each run of a job that ran more than once, in place of its totals.
    pub by_run: bool,
}

impl AccountingQuery {
    /// Whether a filter has more than [`FILTER_VALUES_MAX`] values. That of accounts may have more, since one account
    /// stands for all below it.
    #[must_use]
    pub fn has_oversized_filter(&self) -> bool {
        if self.accounts.len() > FILTER_ACCOUNTS_MAX {
            return true;
        }
        let texts = [&self.names, &self.queues, &self.states].map(Vec::len);
        texts
            .into_iter()
            .chain([self.ids.len(), self.uids.len(), self.positions.len(), self.numbers.len()])
            .any(|count| count > FILTER_VALUES_MAX)
    }
}
