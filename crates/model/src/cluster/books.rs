//! Accounting: what a job used, sums over jobs, and queries for both (docs/design/accounting.md).

use crate::codec::{CutText, DecodeError, Layout, Reader, Writer};

/// The longest text of a row, in bytes.
pub const TEXT_BYTES_MAX: usize = 1024;
/// Length limit of the texts beyond [`AccountingRow::ORIGINAL_FIELD_COUNTS`], so that a page fits into a message.
const ADDED_BYTES_MAX: usize = 256;
/// Maximum number of jobs in one reply.
pub const PAGE_JOBS: usize = 1500;
/// Maximum number of values in one filter.
pub const VALUES_MAX: usize = 1000;
/// `ended_ms` of a job that has not ended; also the largest number that the database holds.
pub const NOT_ENDED: u64 = i64::MAX as u64;

/// A row of numbers and texts. Messages and the database have its fields in this order.
pub trait Row: Default {
    const NUMBERS: &[&str];
    const TEXTS: &[&str];
    /// How many number and text fields the row had when first released. Fields added later are encoded separately.
    const FIRST: (usize, usize);

    fn fields(&self) -> (Vec<u64>, Vec<&str>);

    fn fields_mut(&mut self) -> (Vec<&mut u64>, Vec<&mut String>);

    fn put_first(&self, w: &mut Writer) {
        let (numbers, texts) = self.fields();
        numbers[..Self::FIRST.0].iter().for_each(|number| w.u64(*number));
        texts[..Self::FIRST.1].iter().for_each(|text| CutText::<TEXT_BYTES_MAX>::put_str(text, w));
    }

    fn get_first(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut row = Self::default();
        let (numbers, texts) = row.fields_mut();
        for number in numbers.into_iter().take(Self::FIRST.0) {
            *number = r.u64()?;
        }
        for text in texts.into_iter().take(Self::FIRST.1) {
            *text = CutText::<TEXT_BYTES_MAX>::get(r)?;
        }
        Ok(row)
    }

    fn has_added(&self) -> bool {
        let (numbers, texts) = self.fields();
        numbers[Self::FIRST.0..].iter().any(|number| *number > 0)
            || texts[Self::FIRST.1..].iter().any(|text| !text.is_empty())
    }

    /// Writes the added numbers, then the added texts, each preceded by their count.
    fn put_added(&self, w: &mut Writer) {
        let (numbers, texts) = self.fields();
        w.u8((numbers.len() - Self::FIRST.0) as u8);
        numbers[Self::FIRST.0..].iter().for_each(|number| w.u64(*number));
        w.u8((texts.len() - Self::FIRST.1) as u8);
        texts[Self::FIRST.1..].iter().for_each(|text| CutText::<ADDED_BYTES_MAX>::put_str(text, w));
    }

    /// Reads the added fields, skipping those of a later release.
    fn get_added(&mut self, r: &mut Reader<'_>) -> Result<(), DecodeError> {
        let (mut numbers, mut texts) = self.fields_mut();
        for at in 0..usize::from(r.u8()?) {
            let read = r.u64()?;
            numbers.get_mut(Self::FIRST.0 + at).into_iter().for_each(|number| **number = read);
        }
        for at in 0..usize::from(r.u8()?) {
            let read = CutText::<ADDED_BYTES_MAX>::get(r)?;
            texts.get_mut(Self::FIRST.1 + at).into_iter().for_each(|text| text.clone_from(&read));
        }
        Ok(())
    }
}

macro_rules! row {
    ($(#[$doc:meta])* $name:ident { numbers: $($number:ident),+; texts: $($text:ident),+; }) => {
        $crate::cluster::books::row! {
            $(#[$doc])*
            $name { numbers: $($number),+; texts: $($text),+; first: (Self::NUMBERS.len(), Self::TEXTS.len()); }
        }
    };
    ($(#[$doc:meta])* $name:ident { numbers: $($number:ident),+; texts: $($text:ident),+; first: $first:expr; }) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Default, Debug)]
        pub struct $name {
            $(pub $number: u64,)+
            $(pub $text: String,)+
        }

        impl Row for $name {
            const NUMBERS: &[&str] = &[$(stringify!($number)),+];
            const TEXTS: &[&str] = &[$(stringify!($text)),+];
            const FIRST: (usize, usize) = $first;

            fn fields(&self) -> (Vec<u64>, Vec<&str>) {
                (vec![$(self.$number),+], vec![$(&self.$text),+])
            }

            fn fields_mut(&mut self) -> (Vec<&mut u64>, Vec<&mut String>) {
                (vec![$(&mut self.$number),+], vec![$(&mut self.$text),+])
            }
        }
    };
}

pub(super) use row;

row! {
    /// One job, or tasks of an array; docs/design/accounting.md describes the fields.
    Entry {
        numbers: id, parent, position, uid, status, submitted_ms, started_ms, ended_ms, elapsed_ms, limit_ms, cores, nodes,
            subtasks, cells, balance_permille, restarts, cpu_ms, asked_bytes, peak_bytes, core_ms, charged_ms,
            lost_ms, saved_ms, preemptions, preempted_by, gpus, gpu_ms, signal;
        texts: name, user, account, queue, kernel, state, nodelist, tasks, qos, reservation, licenses, features, comment,
            wckey, step, cause;
        first: (23, 8);
    }
}

row! {
    /// Totals of the jobs that have equal texts here. Texts that the query does not group by are empty.
    Sum {
        numbers: jobs, failed, cells, restarts, cpu_ms, peak_bytes, core_ms, lost_ms, saved_ms;
        texts: user, account, queue, kernel, month;
    }
}

/// Selects jobs. An empty list accepts every value.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Query {
    /// Selects these jobs and their steps.
    pub ids: Vec<u64>,
    pub uids: Vec<u64>,
    pub names: Vec<String>,
    pub accounts: Vec<String>,
    pub queues: Vec<String>,
    pub states: Vec<String>,
    pub without_steps: bool,
    /// Lower bound on (`ended_ms`, `id`, `position`), the key by which replies are sorted.
    pub from: [u64; 3],
    /// Restricts rows of single array tasks to these `position`s.
    pub positions: Vec<u64>,
    /// Listed jobs were submitted before this time; summed jobs ended before it.
    pub until_ms: u64,
    /// Text fields of [`AccountingTotals`] to group by; if empty, jobs are listed.
    pub by: Vec<String>,
}

impl Query {
    /// Whether a filter has more than [`FILTER_VALUES_MAX`] values.
    #[must_use]
    pub fn is_too_long(&self) -> bool {
        let texts = [&self.names, &self.accounts, &self.queues, &self.states].map(Vec::len);
        texts
            .into_iter()
            .chain([self.ids.len(), self.uids.len(), self.positions.len()])
            .any(|count| count > VALUES_MAX)
    }
}
