//! Job ids as Slurm writes them: `12`, `12_3`, `12_[3-7]`, a task's own number, and steps such as `12.0`.

use dc_client::{ClusterError, SchedulerConnection};
use dc_model::cluster::RunId;
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::job::Array;
use dc_model::slurm;
use dcrun_commands::filter;
use std::collections::BTreeMap;

/// Slurm abbreviates a task list with a stride (`1-99:2`) only above this many tasks.
const UNABBREVIATED_TASKS_MAX: u32 = 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SlurmJobSpec {
    pub job: u64,
    pub tasks: Option<Array>,
    /// The step's label, after the dot.
    pub step: Option<String>,
    /// The id has the form `12_*`.
    pub has_wildcard: bool,
}

impl SlurmJobSpec {
    pub(crate) fn parse(word: &str) -> Option<Self> {
        let (rest, step) = match word.split_once('.') {
            Some((rest, step)) => (rest, Some(step.to_owned())),
            None => (word, None),
        };
        let (job, tasks) = match rest.split_once('_') {
            Some((job, "*")) => (job.parse().ok()?, None),
            Some((job, tasks)) => {
                // squeue prints the limit of an array with its waiting tasks.
                let tasks = tasks.trim_matches(['[', ']']).split('%').next()?;
                (job.parse().ok()?, Some(Array::parse(tasks).ok()?))
            }
            None => {
                let (job, task) = slurm::split_job_id(rest.parse().ok()?);
                (job, task.and_then(|task| Array::from_indices(vec![task]).ok()))
            }
        };
        Some(Self { job, tasks, step, has_wildcard: rest.ends_with("_*") })
    }

    /// Replaces the job number of a task by its array and index.
    pub(crate) fn resolved(self, connection: &mut SchedulerConnection) -> Result<Self, ClusterError> {
        if self.tasks.is_some() {
            return Ok(self);
        }
        let RunId { job, task } = connection.run_of_number(self.job)?;
        let tasks = Array::from_indices(Vec::from_iter(task)).ok();
        Ok(Self { job: job.0, tasks, ..self })
    }
}

/// A filter of Slurm job, task and step ids, grouped by job. An empty filter accepts all jobs.
#[derive(Default, Debug)]
pub(crate) struct SlurmJobIdFilter(BTreeMap<u64, Vec<SlurmJobSpec>>);

impl From<SlurmJobSpec> for SlurmJobIdFilter {
    fn from(spec: SlurmJobSpec) -> Self {
        Self(BTreeMap::from([(spec.job, vec![spec])]))
    }
}

impl SlurmJobIdFilter {
    /// Parses lists of Slurm job ids into a filter. The error is the first invalid word.
    pub(crate) fn parse<'a>(lists: impl IntoIterator<Item = &'a String>) -> Result<Self, &'a str> {
        let mut ids = Self::default();
        for word in
            lists.into_iter().flat_map(|list| list.split_whitespace()).flat_map(filter::split_comma_list)
        {
            let id = SlurmJobSpec::parse(word).ok_or(word)?;
            ids.0.entry(id.job).or_default().push(id);
        }
        Ok(ids)
    }

    /// Replaces the job numbers of tasks by their arrays and indices.
    pub(crate) fn resolved(&self, connection: &mut SchedulerConnection) -> Result<Self, ClusterError> {
        let mut ids = Self::default();
        for spec in self.job_specs() {
            let spec = spec.clone().resolved(connection)?;
            ids.0.entry(spec.job).or_default().push(spec);
        }
        Ok(ids)
    }

    /// Makes `ARRAY.STEP` name the step of the one task that has the array's number. Returns the arrays in which that
    /// task does not run; their ids select nothing.
    pub(crate) fn narrow_steps_of_arrays(
        &mut self,
        connection: &mut SchedulerConnection,
    ) -> Result<Vec<u64>, ClusterError> {
        let lacks_task =
            |spec: &SlurmJobSpec| spec.step.is_some() && spec.tasks.is_none() && !spec.has_wildcard;
        let ids: Vec<u64> = self.job_specs().filter(|spec| lacks_task(spec)).map(|spec| spec.job).collect();
        let mut unmatched = Vec::new();
        if ids.is_empty() {
            return Ok(unmatched);
        }
        for job in connection.job_details(JobDetailFilter { ids, ..JobDetailFilter::default() })? {
            // In an array of an earlier release no task has the array's number.
            if job.resource_request.first_task_number == 0 {
                continue;
            }
            let specs = self.0.entry(job.id).or_default();
            if let Some(run) = job.runs.iter().find(|run| run.number == job.id && run.started_ms > 0) {
                for spec in specs.iter_mut().filter(|spec| lacks_task(spec)) {
                    spec.tasks.clone_from(&run.tasks);
                }
            } else {
                specs.retain(|spec| !lacks_task(spec));
                unmatched.push(job.id);
            }
        }
        Ok(unmatched)
    }

    /// Splits the filter in two: one with the ids of jobs and tasks, and one with the ids of steps.
    pub(crate) fn split_off_steps(&self) -> [Self; 2] {
        let mut both = [Self::default(), Self::default()];
        for id in self.job_specs() {
            both[usize::from(id.step.is_some())].0.entry(id.job).or_default().push(id.clone());
        }
        both
    }

    /// Returns a filter for each id in this one.
    pub(crate) fn split_by_id(&self) -> Vec<Self> {
        self.job_specs().map(|id| Self([(id.job, vec![id.clone()])].into())).collect()
    }

    /// Returns a filter that accepts every job named in this one, with all its tasks and steps.
    pub(crate) fn widen_to_whole_jobs(&self) -> Self {
        Self(
            self.0
                .keys()
                .map(|job| {
                    (*job, vec![SlurmJobSpec { job: *job, tasks: None, step: None, has_wildcard: true }])
                })
                .collect(),
        )
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the filter selects only some tasks of this job.
    pub(crate) fn selects_only_some_tasks(&self, job: u64) -> bool {
        self.accepted_tasks(job, None).is_none()
    }

    pub(crate) fn job_ids(&self) -> Vec<u64> {
        self.0.keys().copied().collect()
    }

    pub(crate) fn job_specs(&self) -> impl Iterator<Item = &SlurmJobSpec> {
        self.0.values().flatten()
    }

    /// Returns those of a job's array `tasks` that the filter accepts, or `None` if it accepts nothing of the job.
    pub(crate) fn accepted_tasks(&self, job: u64, tasks: Option<Array>) -> Option<Option<Array>> {
        if self.0.is_empty() {
            return Some(tasks);
        }
        let ids = self.0.get(&job)?;
        let Some(named) = ids.iter().map(|id| id.tasks.as_ref()).collect::<Option<Vec<_>>>() else {
            return Some(tasks);
        };
        let tasks = tasks?;
        let mut common = Vec::new();
        for named in named {
            let (few, many) = if named.count() < tasks.count() { (named, &tasks) } else { (&tasks, named) };
            common.extend(few.indices().filter(|index| many.subtask(*index).is_some()));
        }
        Array::from_indices(common).ok().map(Some)
    }

    pub(crate) fn accepts_step(&self, job: u64, task: Option<u32>, step: &str) -> bool {
        let has_task = |id: &SlurmJobSpec| {
            id.tasks.as_ref().is_none_or(|all| task.is_some_and(|it| all.subtask(it).is_some()))
        };
        let ids = self.0.get(&job).into_iter().flatten();
        self.0.is_empty()
            || ids.filter(|id| has_task(id)).any(|id| id.step.as_deref().is_none_or(|it| it == step))
    }
}

/// Returns the array index of the only task in `tasks`, or `None` unless there is exactly one.
pub(crate) fn single_task_index(tasks: Option<&Array>) -> Option<u32> {
    tasks.filter(|tasks| tasks.count() == 1)?.indices().next()
}

/// Formats tasks as `3,5,7-9`. Only a long list with a constant stride is written as `1-99:2`.
pub(crate) fn format_task_list(tasks: &Array) -> String {
    if tasks.step() > 1 && tasks.count() > UNABBREVIATED_TASKS_MAX {
        return tasks.formatted_ranges().map(|(_, text)| text).collect();
    }
    dcrun_commands::cancel::number_ranges(tasks.indices().map(u64::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_id_filter_selects_tasks_and_steps() {
        let given = [format!("5,7_[1-3,9%2] 7_20,{},9.batch", slurm::job_id(8, Some(4)))];
        let ids = SlurmJobIdFilter::parse(&given).unwrap();
        let narrow =
            |job, tasks| Some(format_task_list(&ids.accepted_tasks(job, Array::parse(tasks).ok())??));
        assert_eq!(narrow(5, "1-9:2").unwrap(), "1,3,5,7,9");
        assert_eq!(narrow(5, "1-99:2").unwrap(), "1-99:2");
        assert_eq!(narrow(7, "2-30").unwrap(), "2-3,9,20");
        assert_eq!(narrow(8, "2-30").unwrap(), "4");
        assert_eq!((narrow(7, "4"), narrow(6, "4"), ids.accepted_tasks(7, None)), (None, None, None));
        assert!(
            ids.accepts_step(9, None, "batch")
                && !ids.accepts_step(9, None, "0")
                && ids.accepts_step(5, None, "0")
        );
        for bad in ["x", "1_", "_1", "1_[2-1]", "-1", "1+0"] {
            assert_eq!(SlurmJobSpec::parse(bad), None, "{bad}");
        }
    }
}
