//! The names of jobs in the log. dcd knows a job by its uuid in every thread, and operators know it by its number.

use dc_model::JobUuid;
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

/// Copies of checkpoints outlive a job's time on the node, so the numbers of this many latest jobs are kept.
const NUMBERS_MAX: usize = 16_384;

static NUMBERS: Mutex<VecDeque<(JobUuid, u64)>> = Mutex::new(VecDeque::new());

pub fn remember(job: JobUuid, number: u64) {
    let mut numbers = NUMBERS.lock().unwrap_or_else(PoisonError::into_inner);
    numbers.truncate(NUMBERS_MAX - 1);
    numbers.push_front((job, number));
}

pub fn number_of(job: JobUuid) -> Option<u64> {
    let numbers = NUMBERS.lock().unwrap_or_else(PoisonError::into_inner);
    Some(numbers.iter().find(|(known, _)| *known == job)?.1)
}

/// The job's number, or its uuid if this node does not know that.
pub fn job_label(job: impl std::borrow::Borrow<JobUuid>) -> String {
    match number_of(*job.borrow()) {
        Some(number) => number.to_string(),
        None => job.borrow().to_string(),
    }
}
