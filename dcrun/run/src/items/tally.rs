//! Notes for dcweb how many items are answered. Errors are ignored, as those of the job log are.

use dc_client::local_usage::{ItemTally, LocalJobUsage, UsageFile};
use dc_model::JobUuid;
use std::cell::Cell;
use std::time::{Duration, Instant};

const WRITE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct TallyWriter {
    file: Option<UsageFile>,
    checked_at: Instant,
    written: Cell<Option<ItemTally>>,
}

impl TallyWriter {
    pub(crate) fn new(job: JobUuid) -> Self {
        let state = dc_client::history::state_directory(|name| std::env::var_os(name));
        let file = state.map(|state| UsageFile::of_items(&state, &job.to_string()));
        Self { file, checked_at: Instant::now(), written: Cell::new(None) }
    }

    /// Returns true once in each interval.
    pub(crate) fn take_turn(&mut self) -> bool {
        let is_due = self.checked_at.elapsed() >= WRITE_INTERVAL;
        if is_due {
            self.checked_at = Instant::now();
        }
        is_due
    }

    pub(crate) fn write(&self, tally: ItemTally) {
        if self.written.replace(Some(tally)) != Some(tally)
            && let Some(file) = &self.file
        {
            let _ = file.write(&LocalJobUsage { items: Some(tally), ..LocalJobUsage::default() });
        }
    }
}
