//! The names of jobs, array tasks and steps, as Slurm's commands print them.

use dc_model::cluster::query::accounting::{AccountingEntry, AccountingQuery, NOT_ENDED_MS};
use dc_model::slurm::split_job_id;
use std::ffi::OsStr;

/// A job by its number, as in `7`, `7_3`, `7.0` and `7_3.0`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NumberedJob {
    pub id: u64,
    pub task: Option<u32>,
    pub step: Option<u32>,
}

impl NumberedJob {
    #[must_use]
    pub fn parse(word: &OsStr) -> Option<Self> {
        let text = word.to_str()?;
        let (job, step) = match text.split_once('.') {
            Some((job, "batch")) => (job, None),
            // sacct shows a dcrun in a script by its own number.
            Some((_, step)) if step.starts_with("dcrun") => (step.strip_prefix("dcrun")?, None),
            Some((job, step)) => (job, Some(step.parse().ok()?)),
            None => (text, None),
        };
        let (id, task) = match job.split_once('_') {
            Some((id, task)) => (id.parse().ok()?, Some(task.parse().ok()?)),
            None => split_job_id(job.parse().ok()?),
        };
        Some(Self { id, task, step })
    }

    /// The name of the job or task without the step.
    #[must_use]
    pub fn script_name(&self) -> String {
        match self.task {
            Some(task) => format!("{}_{task}", self.id),
            None => self.id.to_string(),
        }
    }

    /// The query for the accounting entries of the job with its tasks and steps.
    #[must_use]
    pub fn accounting_query(&self) -> AccountingQuery {
        AccountingQuery { ids: vec![self.id], until_ms: NOT_ENDED_MS, ..AccountingQuery::default() }
    }

    /// The step's own job number. A script that runs again has its steps again, and the latest counts.
    #[must_use]
    pub fn find_step(&self, entries: &[AccountingEntry]) -> Option<u64> {
        let step = self.step?;
        let name = match self.task {
            Some(task) => format!("{task}.{step}"),
            None => step.to_string(),
        };
        entries
            .iter()
            .filter(|entry| entry.parent == self.id && entry.step == name)
            .map(|entry| entry.id)
            .max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_tasks_and_steps_are_parsed() {
        let parse = |word: &str| NumberedJob::parse(word.as_ref()).map(|it| (it.id, it.task, it.step));
        assert_eq!(parse("7_3.0"), Some((7, Some(3), Some(0))));
        assert_eq!(parse("7.dcrun9"), Some((9, None, None)));
        assert_eq!(parse("7.batch"), Some((7, None, None)));
        assert_eq!(parse(&dc_model::slurm::job_id(7, Some(3)).to_string()), Some((7, Some(3), None)));
        assert_eq!(["", "7_", "7.", "7_[1-2]", "-7", "./7"].map(parse), [None; 6]);
    }
}
