//! Jobs as Slurm lists them: one row per job, one per started array task, and one for an array's waiting tasks.

use super::ids::{self, SlurmJobIdFilter};
use super::job_resources::booked_totals;
use super::state::{PENDING, SlurmJobState};
use super::values::{self, SlurmSizeUnit};
use dc_cli::CliError;
use dc_client::SchedulerConnection;
use dc_model::cluster::query::accounting::{
    AccountingEntry, AccountingQuery, FILTER_VALUES_MAX, NOT_ENDED_MS,
};
use dc_model::cluster::query::detail::{
    ClusterInfo, JobDetail, JobDetailFilter, JobRecordDetail, JobRunDetail, NEVER_SATISFIED_REASON,
};
use dc_model::cluster::query::pending::ExpectedStart;
use dc_model::cluster::{Hold, NodeRequest};
use dc_model::job::Array;
use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::{Rank, SubtaskId, slurm};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

#[derive(Clone)]
pub(crate) struct SlurmJobRow {
    pub detail: Rc<JobDetail>,
    pub run: JobRunDetail,
    pub state: SlurmJobState,
    pub setup: Rc<ClusterInfo>,
    pub unit: SlurmSizeUnit,
    /// Set for a pending job by [`add_expected_starts`].
    pub expected: Option<Rc<ExpectedStart>>,
    /// True if the job id filter selected individual array tasks of this job.
    is_task_selection: bool,
    /// The job number in lists; 0 if the scheduler has sent none. See [`listed_numbers`].
    listed_number: u64,
}

/// Fetches from the scheduler the jobs that `selection` and `ids` accept, as Slurm's rows, without steps.
pub(crate) fn fetch_job_rows(
    connection: &mut SchedulerConnection,
    setup: ClusterInfo,
    selection: JobDetailFilter,
    ids: &SlurmJobIdFilter,
) -> Result<Vec<SlurmJobRow>, CliError> {
    let has_ended_jobs = selection.include_ended;
    let mut details = connection.job_details(JobDetailFilter { ids: ids.job_ids(), ..selection })?;
    if has_ended_jobs {
        add_ended_from_accounting(connection, &mut details)?;
    }
    let (setup, mut jobs) = (Rc::new(setup), Vec::with_capacity(details.len()));
    for mut detail in details {
        let runs = std::mem::take(&mut detail.runs);
        let detail = Rc::new(detail);
        let numbers = listed_numbers(&detail, &runs);
        for (mut run, listed_number) in runs.into_iter().zip(numbers) {
            let detail = match run.limit_ms {
                Some(limit_ms) if limit_ms != detail.limit_ms => {
                    Rc::new(JobDetail { limit_ms, ..JobDetail::clone(&detail) })
                }
                _ => detail.clone(),
            };
            let Some(tasks) = ids.accepted_tasks(detail.id, run.tasks.take()) else { continue };
            let (state, run) =
                (SlurmJobState::from_dc_state(run.state.word(), &run.cause), JobRunDetail { tasks, ..run });
            jobs.push(SlurmJobRow {
                detail: detail.clone(),
                run,
                state,
                setup: setup.clone(),
                unit: SlurmSizeUnit::LargestExact,
                expected: None,
                is_task_selection: ids.selects_only_some_tasks(detail.id),
                listed_number,
            });
        }
    }
    Ok(jobs)
}

/// The job numbers under which a job's rows are listed. Tools take the row with an array's number for the array, and
/// cancel waiting tasks by the number of their row. So an unfinished row inherits it from a last task that ends early.
fn listed_numbers(job: &JobDetail, runs: &[JobRunDetail]) -> Vec<u64> {
    let mut numbers: Vec<u64> = runs.iter().map(|run| run.number).collect();
    let request = &job.resource_request;
    let has_ended = |run: &JobRunDetail| SlurmJobState::from_dc_state(run.state.word(), "").has_ended();
    let last = runs.iter().find(|run| run.number == job.id);
    if request.first_task_number == 0 || matches!(last, Some(run) if !has_ended(run)) {
        return numbers;
    }
    let last_never_ran = matches!(last, Some(run) if run.started_ms == 0 && run.restarts == 0);
    let has_several_tasks = |run: &JobRunDetail| ids::single_task_index(run.tasks.as_ref()).is_none();
    let candidates = runs.iter().filter(|run| !has_ended(run) && (last_never_ran || has_several_tasks(run)));
    let Some(heir) = candidates.max_by_key(|run| (has_several_tasks(run), run.number)) else {
        return numbers;
    };
    let spare_number = u64::from(request.first_task_number) + u64::from(request.scheduling.subtasks) - 1;
    for number in &mut numbers {
        if *number == job.id {
            *number = spare_number;
        } else if *number == heir.number {
            *number = job.id;
        }
    }
    numbers
}

/// Fetches job rows like [`fetch_job_rows`], but omits jobs and tasks that ended longer ago than Slurm's MinJobAge.
pub(crate) fn fetch_recent_jobs(
    connection: &mut SchedulerConnection,
    setup: ClusterInfo,
    selection: JobDetailFilter,
    ids: &SlurmJobIdFilter,
) -> Result<Vec<SlurmJobRow>, CliError> {
    let now_ms = if setup.now_ms > 0 { setup.now_ms } else { jiff::Timestamp::now().as_millisecond() as u64 };
    let oldest_ms = now_ms.saturating_sub(setup.min_job_age_ms);
    let mut jobs = fetch_job_rows(connection, setup, selection, ids)?;
    jobs.retain(|job| !job.state.has_ended() || job.run.ended_ms == 0 || job.run.ended_ms >= oldest_ms);
    Ok(jobs)
}

/// Asks the scheduler when the pending jobs among these rows will start.
pub(crate) fn add_expected_starts(
    connection: &mut SchedulerConnection,
    jobs: &mut [SlurmJobRow],
) -> Result<(), CliError> {
    let mut pending = jobs.iter_mut().filter(|job| job.state == PENDING && job.eligible_ms() > 0).peekable();
    if pending.peek().is_some() {
        let starts: BTreeMap<_, _> =
            connection.expected_starts()?.into_iter().map(|it| (it.job, Rc::new(it))).collect();
        pending.for_each(|job| job.expected = starts.get(&job.detail.id).cloned());
    }
    Ok(())
}

/// Whether any job in `ids`, or any task of an array in `ids`, is unfinished or ended so recently that Slurm would
/// still list it.
pub(crate) fn is_any_job_known(
    connection: &mut SchedulerConnection,
    setup: ClusterInfo,
    ids: &SlurmJobIdFilter,
) -> Result<bool, CliError> {
    let rows = connection.list_jobs(ids.job_ids(), true, &())?;
    if rows.is_empty() || rows.iter().any(|row| row.status.is_none()) {
        return Ok(!rows.is_empty());
    }
    let selection = JobDetailFilter { include_ended: true, ..JobDetailFilter::default() };
    Ok(!fetch_recent_jobs(connection, setup, selection, &ids.widen_to_whole_jobs())?.is_empty())
}

/// Fetches the accounting entries of any number of jobs, in several queries if needed.
pub(crate) fn fetch_accounting_entries(
    connection: &mut SchedulerConnection,
    query: &AccountingQuery,
) -> Result<Vec<AccountingEntry>, CliError> {
    if query.ids.is_empty() {
        return Ok(connection.accounting_entries(query.clone())?);
    }
    let mut all = Vec::new();
    for ids in query.ids.chunks(FILTER_VALUES_MAX) {
        all.extend(connection.accounting_entries(AccountingQuery { ids: ids.to_vec(), ..query.clone() })?);
    }
    Ok(all)
}

/// Completes job details from the accounting database: adds what ended jobs have held, and the ended tasks of arrays.
fn add_ended_from_accounting(
    connection: &mut SchedulerConnection,
    details: &mut [JobDetail],
) -> Result<(), CliError> {
    let has_ends = |job: &&mut JobDetail| job.is_array || job.runs.iter().any(|run| run.ended_ms > 0);
    let mut jobs: BTreeMap<_, _> = details.iter_mut().filter(has_ends).map(|job| (job.id, job)).collect();
    if jobs.is_empty() {
        return Ok(());
    }
    let ids = jobs.keys().copied().collect();
    let query = AccountingQuery {
        ids,
        without_steps: true,
        until_ms: NOT_ENDED_MS,
        by_run: true,
        ..AccountingQuery::default()
    };
    // A task that changed its state between the two answers is listed in the earlier state.
    let open: BTreeMap<u64, BTreeSet<u32>> = jobs
        .iter()
        .map(|(id, job)| (*id, job.runs.iter().flat_map(|run| &run.tasks).flat_map(Array::indices).collect()))
        .collect();
    for entry in dc_client::latest_entries(fetch_accounting_entries(connection, &query)?) {
        let Some(job) =
            jobs.get_mut(&entry.id).filter(|_| SlurmJobState::from_dc_state(&entry.state, "").has_ended())
        else {
            continue;
        };
        job.begin_ms = job.begin_ms.max(entry.eligible_ms);
        let nodes: Vec<_> = entry.nodelist.split_terminator(',').map(str::to_owned).collect();
        let held = booked_totals(job, &entry);
        if let (false, [run]) = (job.is_array, &mut job.runs[..]) {
            run.held = held;
            run.signal = entry.signal as u8;
            (run.nodes, run.cores) = (nodes, run.cores.max(entry.cores as u32));
        } else if let Ok(tasks) = Array::parse(&entry.tasks)
            && let Ok(tasks) =
                Array::from_indices(tasks.indices().filter(|it| !open[&entry.id].contains(it)).collect())
        {
            job.runs.push(JobRunDetail {
                tasks: Some(tasks),
                status: entry.status as u8,
                signal: entry.signal as u8,
                nodes,
                held,
                cores: entry.cores.max(1) as u32,
                started_ms: entry.started_ms,
                ended_ms: if entry.ended_ms == NOT_ENDED_MS { 0 } else { entry.ended_ms },
                elapsed_ms: entry.elapsed_ms,
                restarts: entry.restarts as u32,
                number: entry.number,
                limit_ms: if entry.started_ms > 0 || entry.limit_ms > 0 {
                    Some(entry.limit_ms)
                } else {
                    None
                },
                state: dc_model::cluster::JobState::from_word(&entry.state),
                ..JobRunDetail::default()
            });
        }
    }
    Ok(())
}

/// A job step: a job that runs in a script's allocation.
pub(crate) struct SlurmStepRow {
    pub detail: JobDetail,
    pub job: u64,
    pub task: Option<u32>,
    /// The step's label, which follows the dot in its id.
    pub label: String,
    /// The memory on all its nodes; 0 if it has no limit, or if that was not fetched.
    pub mem_bytes: u64,
}

/// Returns the part of a step's id after the dot: the step number for an srun, or `dcrun` plus the job id for a dcrun,
/// which has no step number.
pub(crate) fn step_label(number: Option<u32>, id: u64) -> String {
    match number {
        Some(number) => number.to_string(),
        None => format!("dcrun{id}"),
    }
}

/// Fetches the unfinished steps of these jobs, or of all jobs if `ids` is empty.
pub(crate) fn fetch_job_steps(
    connection: &mut SchedulerConnection,
    ids: Vec<u64>,
) -> Result<Vec<SlurmStepRow>, CliError> {
    let all =
        connection.job_details(JobDetailFilter { ids, include_steps: true, ..JobDetailFilter::default() })?;
    let steps = all.into_iter().filter_map(|detail| {
        let number = detail.resource_request.step.as_ref().map(|step| step.number);
        let (task, label) = (detail.resource_request.parent_task(), step_label(number, detail.id));
        Some(SlurmStepRow { job: detail.resource_request.allocation?.0, task, label, detail, mem_bytes: 0 })
    });
    Ok(steps.collect())
}

pub(crate) fn node_request(job: &JobDetail) -> &NodeRequest {
    match &job.resource_request.own_allocation {
        Some(allocation) => &allocation.nodes,
        None => &job.resource_request.nodes,
    }
}

/// Returns the number of nodes that a job, or each task of an array, requests.
pub(crate) fn requested_node_count(job: &JobDetail) -> u32 {
    node_request(job).nodes_min.max(1)
}

/// The values for the names of the files of a job, or of its task with this job number.
pub(crate) fn pattern_values(job: u64, number: u64, name: &str, uid: u32, node: &str) -> PatternValues {
    let (user, host) = (values::look_up_user(uid).name.into(), values::text_or(node, "%N").into());
    PatternValues {
        job,
        task_number: Some(number),
        name: name.into(),
        user,
        host,
        ..PatternValues::default()
    }
}

/// Returns the path of a job's stdin, stdout or stderr file. Placeholders of the file name pattern whose values are not
/// known yet stay in it.
pub(crate) fn stream_path(
    files: &JobRecordDetail,
    pattern: fn(&JobRecordDetail) -> &String,
    names: PatternValues,
    task: Option<u32>,
    is_array: bool,
) -> String {
    let Ok(parsed) = FilePattern::parse(pattern(files).as_bytes()) else { return "/dev/null".to_owned() };

    let name = match parsed.expand(&names, Rank(0), SubtaskId(task.unwrap_or(0))) {
        Ok(name) if task.is_some() || !is_array => String::from_utf8_lossy(&name).into_owned(),
        _ => parsed.display_for_job(names.job),
    };
    std::path::Path::new(&files.cwd).join(name).to_string_lossy().into_owned()
}

impl SlurmJobRow {
    /// Expands the row into one row per array task.
    pub(crate) fn expand_tasks(mut self) -> Vec<Self> {
        let Some(tasks) = self.run.tasks.take() else { return vec![self] };
        // The expected start is that of the next task.
        let first = tasks.indices().next();
        let task = |index| Self {
            expected: self.expected.clone().filter(|_| Some(index) == first),
            run: JobRunDetail { tasks: Array::from_indices(vec![index]).ok(), ..self.run.clone() },
            ..self.clone()
        };
        tasks.indices().map(task).collect()
    }

    pub(crate) fn single_task_index(&self) -> Option<u32> {
        ids::single_task_index(self.run.tasks.as_ref())
    }

    pub(crate) fn raw_id(&self) -> u64 {
        if self.listed_number == 0 { self.own_number() } else { self.listed_number }
    }

    /// The value of `SLURM_JOB_ID` in the job or task.
    fn own_number(&self) -> u64 {
        match self.run.number {
            0 => slurm::job_id(self.detail.id, self.single_task_index()),
            number => number,
        }
    }

    /// Returns the array's limit on concurrently running tasks (`%N`), if it is lower than the number of tasks.
    pub(crate) fn array_throttle(&self) -> Option<u32> {
        Some(self.detail.ranks)
            .filter(|ranks| self.detail.is_array && *ranks < self.detail.resource_request.scheduling.subtasks)
    }

    /// Formats the row's array tasks, such as `3` or `3-9%2`.
    pub(crate) fn format_tasks(&self) -> Option<String> {
        let list = ids::format_task_list(self.run.tasks.as_ref()?);
        match self.array_throttle() {
            Some(limit) if self.single_task_index().is_none() && !self.is_task_selection => {
                Some(format!("{list}%{limit}"))
            }
            _ => Some(list),
        }
    }

    /// Formats the job id, such as `12`, `12_3` or `12_[3-9%2]`.
    pub(crate) fn display_id(&self) -> String {
        match self.format_tasks() {
            None => self.detail.id.to_string(),
            Some(task) if self.single_task_index().is_some() => format!("{}_{task}", self.detail.id),
            Some(tasks) => format!("{}_[{tasks}]", self.detail.id),
        }
    }

    pub(crate) fn partition(&self) -> &str {
        super::partition_name(&self.detail.resource_request.scheduling.queue)
    }

    /// The job's partitions, comma-separated. Only a pending job can have several. An array's tasks wait only in the
    /// partition of its first task; until that has started, the scheduler names all of them.
    pub(crate) fn partitions(&self) -> String {
        let all = if self.state == PENDING && !self.detail.is_array {
            self.detail.resource_request.policy().queues.join(",")
        } else {
            String::new()
        };
        values::text_or(&all, self.partition())
    }

    pub(crate) fn reason(&self) -> &str {
        self.state.reason(&self.run.cause)
    }

    pub(crate) fn priority(&self) -> u64 {
        // A task may be held by itself.
        let is_held =
            self.detail.resource_request.waits.held != Hold::No || self.reason().starts_with("JobHeld");
        if self.state == PENDING && is_held { 0 } else { self.detail.priority.max(1) }
    }

    pub(crate) fn node_list(&self) -> String {
        values::format_host_list(self.run.nodes.iter().map(String::as_str))
    }

    /// The nodes that a pending job is expected to get.
    pub(crate) fn expected_node_list(&self) -> String {
        values::format_host_list(self.expected.iter().flat_map(|it| &it.nodes).map(String::as_str))
    }

    pub(crate) fn node_count(&self) -> u32 {
        // The nodes of a row of several tasks are those of all of them.
        let has = if self.detail.is_array && self.single_task_index().is_none() {
            0
        } else {
            self.run.nodes.len() as u32
        };
        if has > 0 { has } else { requested_node_count(&self.detail) }
    }

    pub(crate) fn first_node(&self) -> &str {
        match self.run.nodes.iter().min_by_key(|name| dc_model::syntax::hostlist::natural_sort_key(name)) {
            Some(name) => name,
            None => "",
        }
    }

    /// When the job started or may start, in ms since 1970; 0 if unknown.
    pub(crate) fn start_ms(&self) -> u64 {
        match self.run.started_ms {
            0 if self.state.has_ended() => self.run.ended_ms,
            0 if self.reason() == "BeginTime" => self.detail.begin_ms,
            0 => match &self.expected {
                Some(expected) => expected.start_ms,
                None => 0,
            },
            started => started,
        }
    }

    /// When the job ended or will reach its time limit, in ms since 1970; 0 if unknown.
    pub(crate) fn end_ms(&self) -> u64 {
        match (self.run.ended_ms, self.start_ms(), self.detail.limit_ms) {
            (0, 0, _) | (0, _, 0) => 0,
            (0, start, limit) => start.saturating_add(limit),
            (ended, ..) => ended,
        }
    }

    /// When the job became eligible to run and waited only for cores, in ms since 1970; 0 while something else blocks
    /// it.
    pub(crate) fn eligible_ms(&self) -> u64 {
        let is_blocked =
            ["JobHeldUser", "JobHeldAdmin", "Dependency", NEVER_SATISFIED_REASON, "JobArrayTaskLimit"]
                .contains(&self.reason());
        if is_blocked { 0 } else { self.detail.submitted_ms.max(self.detail.begin_ms) }
    }

    pub(crate) fn time_left_ms(&self) -> u64 {
        self.detail.limit_ms.saturating_sub(self.run.elapsed_ms / 1000 * 1000)
    }

    pub(crate) fn format_dependency(&self) -> String {
        let waits = &self.detail.resource_request.waits;
        let state_suffix = if self.reason() == NEVER_SATISFIED_REASON { "(failed)" } else { "(unfulfilled)" };
        let mut items: Vec<_> = waits.after.iter().map(|after| format!("{after}{state_suffix}")).collect();
        if waits.is_singleton && self.reason() == "Dependency" {
            items.push(format!("singleton{state_suffix}"));
        }
        let separator = if waits.is_any { "?" } else { "," };
        values::text_or(&items.join(separator), values::NULL_TEXT)
    }

    pub(crate) fn stream_path(&self, pattern: fn(&JobRecordDetail) -> &String) -> String {
        let JobDetail { id, name, uid, is_array, files, .. } = &*self.detail;
        let names = pattern_values(*id, self.own_number(), name, *uid, self.first_node());
        match files {
            Some(files) => stream_path(files, pattern, names, self.single_task_index(), *is_array),
            None => values::NULL_TEXT.to_owned(),
        }
    }
}
