//! The numbers of jobs, array tasks and steps, as Slurm's commands print them.

use super::NamingError;
use dc_client::SchedulerConnection;
use dc_model::JobId;
use dc_model::cluster::RunId;
use dc_model::cluster::query::accounting::{AccountingEntry, AccountingQuery, NOT_ENDED_MS};
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::job::Array;
use std::fmt;

/// A job of a scheduler, or some tasks of an array.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScheduledJob {
    pub id: u64,
    pub tasks: Option<Array>,
}

/// A job by its number, as in `7`, `7_3`, `7_[3-9]`, `7.0` and `7_3.0`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NumberedJob {
    pub job: ScheduledJob,
    pub step: Option<u32>,
}

impl NumberedJob {
    pub(super) fn whole(id: u64) -> Self {
        Self { job: ScheduledJob::whole(id), step: None }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (job, step) = text.split_once('.').unwrap_or((text, "batch"));
        let job = match job.split_once('_') {
            Some((id, tasks)) => {
                ScheduledJob { id: id.parse().ok()?, tasks: Some(Array::parse(tasks).ok()?) }
            }
            None => ScheduledJob::whole(job.parse().ok()?),
        };
        // sacct shows a dcrun in a script by its own number.
        if let Some(id) = step.strip_prefix("dcrun") {
            return Some(Self::whole(id.parse().ok()?));
        }
        let step = if step == "batch" { None } else { Some(step.parse().ok()?) };
        Some(Self { job, step })
    }
}

impl ScheduledJob {
    #[must_use]
    pub fn whole(id: u64) -> Self {
        Self { id, tasks: None }
    }

    /// For a command that takes one job or one task.
    pub fn single_run(&self) -> Result<RunId, NamingError> {
        let Some(tasks) = &self.tasks else { return Ok(RunId::of_job(JobId(self.id))) };
        if tasks.count() > 1 {
            let id = self.id;
            return Err(NamingError::Unsuitable(format!(
                "{self}: name one task, or the whole array as {id}"
            )));
        }
        Ok(RunId::new(JobId(self.id), tasks.indices().next()))
    }

    /// The job number of a step of this script. A script that runs again has its steps again. Those of its earlier runs
    /// count only once it has ended.
    pub fn find_step(&self, step: u32, connection: &mut SchedulerConnection) -> Result<u64, NamingError> {
        let run = self.single_run()?;
        // This comes first, since the script may end between the two questions.
        let run_began_ms = start_of_unfinished_run(run, connection)?.unwrap_or(0);
        let query = AccountingQuery { ids: vec![run.job.0], until_ms: NOT_ENDED_MS, ..Default::default() };
        let entries = connection.accounting_entries(query)?;
        let name = match run.task {
            Some(task) => format!("{task}.{step}"),
            None => step.to_string(),
        };
        let steps = entries.iter().filter(|entry| entry.parent == run.job.0 && entry.step == name);
        let steps = steps.filter(|entry| entry.ended_ms >= run_began_ms);
        match steps.map(|entry| entry.id).max() {
            Some(id) => Ok(id),
            None => Err(self.explain_missing_step(run, step, &entries)),
        }
    }

    fn explain_missing_step(&self, run: RunId, step: u32, entries: &[AccountingEntry]) -> NamingError {
        let mut scripts = dc_client::latest_entries(entries.to_vec());
        scripts.retain(|entry| entry.id == run.job.0);
        let is_own = |entry: &AccountingEntry| entry.tasks.is_empty() || entry.tasks.parse().ok() == run.task;
        let why = if scripts.is_empty() {
            format!("no job has the number {}", run.job)
        } else if run.task.is_none() && scripts.iter().any(|entry| !entry.tasks.is_empty()) {
            format!("job {self} is an array: name the step of a task, as in {self}_1.{step}")
        } else if scripts.iter().any(|entry| entry.ended_ms != NOT_ENDED_MS && is_own(entry)) {
            format!("job {self} has had no step {step}; sacct -j {self} lists its steps")
        } else {
            return NamingError::StepNotBegun { script: self.to_string(), step };
        };
        NamingError::NoSuchJob(why)
    }
}

/// When the present run of a script began, or the end of time while it waits. `None` if the script has ended.
fn start_of_unfinished_run(
    run: RunId,
    connection: &mut SchedulerConnection,
) -> Result<Option<u64>, NamingError> {
    let filter = JobDetailFilter { ids: vec![run.job.0], ..JobDetailFilter::default() };
    for job in connection.job_details(filter)? {
        for part in job.runs.iter().filter(|_| job.id == run.job.0) {
            let is_named = match (&part.tasks, run.task) {
                (Some(tasks), Some(index)) => tasks.subtask(index).is_some(),
                (None, None) => true,
                _ => false,
            };
            if is_named && part.ended_ms == 0 {
                return Ok(Some(if part.nodes.is_empty() { NOT_ENDED_MS } else { part.started_ms }));
            }
        }
    }
    Ok(None)
}

impl fmt::Display for ScheduledJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(tasks) = &self.tasks else { return write!(f, "{}", self.id) };
        let ranges: Vec<String> = tasks.formatted_ranges().map(|(_, range)| range).collect();
        match tasks.count() {
            1 => write!(f, "{}_{}", self.id, ranges.join(",")),
            _ => write!(f, "{}_[{}]", self.id, ranges.join(",")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_tasks_and_steps_are_parsed() {
        let parse = |word: &str| NumberedJob::parse(word).map(|it| (it.job.to_string(), it.step));
        for (word, job, step) in [
            ("7", "7", None),
            ("7.12", "7", Some(12)),
            ("7_3.0", "7_3", Some(0)),
            ("7_[1-4]", "7_[1-4]", None),
            ("7.dcrun9", "9", None),
            ("7.batch", "7", None),
        ] {
            assert_eq!(parse(word), Some((job.to_owned(), step)), "{word}");
        }
        for word in ["", "7_", "7.", ".3", "7.x", "7.1.2", "-7", "./7", "3d_run", "run.dcrun9"] {
            assert_eq!(parse(word), None, "{word}");
        }
    }
}
