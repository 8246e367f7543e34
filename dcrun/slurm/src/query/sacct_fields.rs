//! The fields of sacct. An ambiguous abbreviation means the first field that matches.

use super::ids;
use super::job::{self, SlurmJobRow};
use super::job_resources::set_booked_gpus;
use super::state::{CANCELLED, REQUEUED, RUNNING, SlurmJobState, TIMEOUT};
use super::step_usage::{not_measured, with_usage_fields};
use super::submission::JobSubmission;
use super::table::{SlurmTableField, field};
use super::values::{
    self, NULL_TEXT, SlurmSizeUnit, format_date, format_size, format_time_limit, look_up_user,
};
use dc_model::cluster::PolicyRequest;
use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::cluster::query::detail::JobRecordDetail;
use dc_model::format::format_padded_clock;
use dc_model::job::Array;
use std::rc::Rc;
use std::sync::LazyLock;

/// The sacct fields that the accounting database lacks. They are empty or less exact once the scheduler has forgotten a
/// job.
pub(crate) const FIELDS_NEEDING_SCHEDULER: &[&str] = &["AllocTRES", "Priority", "ReqCPUS", "ReqTRES"];
pub(crate) const FIELDS_NEEDING_FILES: &[&str] = &["StdErr", "StdIn", "StdOut", "SubmitLine", "WorkDir"];

#[derive(Clone)]
pub(crate) struct SacctRow {
    pub entry: AccountingEntry,
    /// The job that the row belongs to, and its tasks.
    pub id: u64,
    /// The `SLURM_JOB_ID` of the job or task.
    pub number: u64,
    pub tasks: Option<Array>,
    /// The step's label: `batch` or a number. `None` in the row of the job itself.
    pub step: Option<String>,
    pub state: SlurmJobState,
    /// When the next run of the job or task was queued, if there is one.
    pub next_submitted_ms: Option<u64>,
    pub job: Option<Rc<SlurmJobRow>>,
    pub submission: Option<Rc<JobSubmission>>,
    /// For sstat, the memory that the step's tasks hold at present.
    pub current_bytes: Option<u64>,
    pub cluster: Rc<str>,
    pub unit: SlurmSizeUnit,
}

impl SacctRow {
    pub(crate) fn eligible_ms(&self) -> u64 {
        match &self.job {
            Some(job) if self.entry.started_ms == 0 => job.eligible_ms(),
            _ => self.entry.submitted_ms.max(self.entry.eligible_ms),
        }
    }

    /// The row of a running job or task of which only the accounting entry is known.
    pub(crate) fn of_running_job(entry: AccountingEntry, cluster: Rc<str>) -> Self {
        Self {
            id: entry.id,
            number: entry.job_number(),
            tasks: Array::parse(&entry.tasks).ok(),
            entry,
            step: None,
            state: RUNNING,
            next_submitted_ms: None,
            job: None,
            submission: None,
            current_bytes: None,
            cluster,
            unit: SlurmSizeUnit::LargestExact,
        }
    }

    pub(crate) fn single_task_index(&self) -> Option<u32> {
        ids::single_task_index(self.tasks.as_ref())
    }

    fn append_step_label(&self, id: String) -> String {
        self.step.iter().fold(id, |id, step| format!("{id}.{step}"))
    }

    pub(crate) fn format_id(&self) -> String {
        self.append_step_label(match (&self.tasks, self.single_task_index()) {
            (None, _) => self.id.to_string(),
            (_, Some(task)) => format!("{}_{task}", self.id),
            (Some(tasks), None) => format!("{}_[{}]", self.id, ids::format_task_list(tasks)),
        })
    }

    /// Formats the sacct field with this name.
    pub(crate) fn field_text(&self, name: &str) -> String {
        SACCT_FIELDS
            .iter()
            .find(|field| field.name == name)
            .map(|field| (field.format_value)(self))
            .unwrap_or_default()
    }

    /// Formats a value that is shown for jobs and left empty for steps.
    fn only_for_job(&self, text: impl ToString) -> String {
        if self.step.is_none() { text.to_string() } else { String::new() }
    }

    pub(crate) fn only_for_step(&self, text: impl ToString) -> String {
        if self.step.is_some() { text.to_string() } else { String::new() }
    }

    /// Formats the job's squeue field with this letter for sacct. Empty for a step, or if the scheduler does not list
    /// the job.
    fn squeue_field(&self, letter: char) -> String {
        self.only_for_job(
            self.job
                .as_ref()
                .map(|job| job.field_text(letter))
                .filter(|text| text != NULL_TEXT)
                .unwrap_or_default(),
        )
    }

    /// The job's directory and files: from its history, or from a scheduler that keeps none.
    fn files(&self) -> Option<&JobRecordDetail> {
        let of_scheduler = || self.job.as_ref()?.detail.files.as_deref();
        self.submission.as_ref().map(|it| &it.files).or_else(of_scheduler).filter(|_| self.step.is_none())
    }

    fn stream_path(&self, pattern: fn(&JobRecordDetail) -> &String) -> String {
        let AccountingEntry { name, uid, nodelist, batch_host, .. } = &self.entry;
        let node = values::text_or(batch_host, nodelist.split(',').next().unwrap_or_default());
        let names = job::pattern_values(self.id, self.number, name, *uid as u32, &node);
        self.files()
            .map(|files| {
                job::stream_path(files, pattern, names, self.single_task_index(), self.tasks.is_some())
            })
            .unwrap_or_default()
    }

    pub(crate) fn node_count(&self) -> u64 {
        // The job's request may have changed since an earlier run.
        if self.next_submitted_ms.is_some() && self.entry.nodes > 0 {
            return self.entry.nodes;
        }
        let asked = self
            .job
            .as_ref()
            .filter(|_| self.step.is_none())
            .map(|job| job::requested_node_count(&job.detail));
        self.entry.nodes.max(asked.unwrap_or(1).into())
    }

    fn format_cpus(&self) -> String {
        self.entry.cpu_count().to_string()
    }

    pub(crate) fn requested_cpus(&self) -> u64 {
        let listed = self.job.as_ref().filter(|_| self.entry.cores == 0).map(|job| job.run.cores.into());
        listed.unwrap_or(self.entry.cpu_count()).max(1)
    }

    pub(crate) fn mem_bytes(&self) -> u64 {
        match (self.entry.asked_bytes, self.entry.mem_bytes) {
            (1.., held @ 1..) => held,
            (_, held @ 1..) if self.entry.parent > 0 => held,
            (asked, _) => asked.saturating_mul(self.node_count()),
        }
    }

    fn format_tres(&self) -> String {
        let (entry, nodes, cpus) = (&self.entry, self.node_count(), self.requested_cpus());
        let mut devices = Vec::new();
        if let Some(job) = &self.job
            && self.step.is_none()
        {
            for (name, count) in job.detail.resources.iter() {
                devices.push((name.to_owned(), count.saturating_mul(nodes as u32)));
            }
        }
        set_booked_gpus(&mut devices, entry.gpus);
        let devices = values::format_device_tres(devices.iter().map(|(name, count)| (&**name, *count)));
        let billing = match entry.cores {
            _ if entry.weighted > 0 && self.step.is_none() => entry.billing_milli / 1000,
            0 => cpus,
            cores => cores,
        };
        // Slurm's database sorts the items by name, and does not bill a step.
        let all = values::format_tres(cpus, self.mem_bytes(), nodes, billing, self.unit) + &devices;
        let mut items: Vec<&str> = all.split(',').collect();
        items.retain(|item| self.step.is_none() || !item.starts_with("billing="));
        items.sort_unstable();
        items.join(",")
    }

    pub(crate) fn waited_ms(&self) -> u64 {
        let AccountingEntry { submitted_ms, started_ms, ended_ms, .. } = self.entry;
        let now = jiff::Timestamp::now().as_millisecond() as u64;
        if started_ms > 0 { started_ms } else { ended_ms.min(now) }.saturating_sub(submitted_ms)
    }
}

fn format_cpu_time(ms: u64) -> String {
    match ms {
        1..3_600_000 => format!("{:02}:{:02}.{:03}", ms / 60_000, ms / 1000 % 60, ms % 1000),
        _ => format_padded_clock(ms),
    }
}

fn format_exit_code(row: &SacctRow) -> String {
    let AccountingEntry { status, signal, state, cause, .. } = &row.entry;
    if row.step.is_some() && [CANCELLED, TIMEOUT].contains(&row.state) {
        return format!("0:{signal}");
    }
    // A run that was requeued after its end keeps the exit code of that end.
    let state = if row.state == REQUEUED { SlurmJobState::from_dc_state(state, cause) } else { row.state };
    state.format_exit_code(*status as u8, *signal as u8)
}

pub(crate) fn format_node_list(row: &SacctRow) -> String {
    values::text_or(&values::format_host_list(row.entry.nodelist.split_terminator(',')), "None assigned")
}

pub(crate) static SACCT_FIELDS: LazyLock<Vec<SlurmTableField<SacctRow>>> =
    LazyLock::new(|| with_usage_fields(OWN_FIELDS));

const OWN_FIELDS: &[SlurmTableField<SacctRow>] = &[
    field("Account", 10, |it| it.entry.account.clone()),
    field("AdminComment", 15, not_measured),
    field("AllocCPUS", 10, SacctRow::format_cpus),
    field("AllocNodes", 10, |it| it.entry.nodes.to_string()),
    field("AllocTRES", 10, |it| if it.entry.started_ms > 0 { it.format_tres() } else { String::new() }),
    field("Cluster", 10, |it| it.cluster.to_string()),
    field("Comment", 14, |it| it.only_for_job(&it.entry.comment)),
    field("Constraints", 19, |it| it.only_for_job(&it.entry.features)),
    field("CPUTime", 10, |it| format_padded_clock(it.entry.elapsed_ms / 1000 * it.entry.cpu_count() * 1000)),
    field("CPUTimeRAW", 10, |it| (it.entry.elapsed_ms / 1000 * it.entry.cpu_count()).to_string()),
    field("DerivedExitCode", 15, not_measured),
    field("Elapsed", 10, |it| format_padded_clock(it.entry.elapsed_ms)),
    field("ElapsedRaw", 10, |it| (it.entry.elapsed_ms / 1000).to_string()),
    field("Eligible", 19, |it| format_date(it.eligible_ms(), "Unknown")),
    field("End", 19, |it| format_date(it.entry.ended_ms, "Unknown")),
    field("ExitCode", 8, format_exit_code),
    field("GID", 6, |it| it.only_for_job(look_up_user(it.entry.uid as u32).gid)),
    field("Group", 9, |it| it.only_for_job(look_up_user(it.entry.uid as u32).group)),
    field("JobID", -12, SacctRow::format_id),
    field("JobIDRaw", -12, |it| it.append_step_label(it.number.to_string())),
    field("JobName", 10, |it| it.entry.name.clone()),
    field("Licenses", 10, |it| it.only_for_job(&it.entry.licenses)),
    field("NCPUS", 10, SacctRow::format_cpus),
    field("NNodes", 8, |it| it.node_count().to_string()),
    field("NodeList", 15, format_node_list),
    field("NTasks", 8, |it| it.only_for_step(it.entry.subtasks)),
    field("Partition", 10, |it| it.only_for_job(super::partition_name(&it.entry.queue))),
    field("Planned", 10, |it| it.only_for_job(format_padded_clock(it.waited_ms()))),
    field("Priority", 10, |it| it.squeue_field('Q')),
    field("QOS", 10, |it| it.only_for_job(values::text_or(&it.entry.qos, PolicyRequest::DEFAULT_QOS))),
    field("Reason", 22, |it| {
        it.only_for_job(
            it.job
                .as_ref()
                .filter(|_| !it.state.has_ended())
                .map_or(values::text_or(&it.entry.cause, "None"), |job| job.reason().to_owned()),
        )
    }),
    field("ReqCPUS", 8, |it| it.requested_cpus().to_string()),
    field("ReqMem", 10, |it| it.only_for_job(format_size(it.mem_bytes(), 'M', it.unit))),
    field("ReqNodes", 8, |it| it.node_count().to_string()),
    field("ReqTRES", 10, |it| it.only_for_job(it.format_tres())),
    field("Reservation", 20, |it| it.only_for_job(&it.entry.reservation)),
    field("Reserved", 10, |it| it.only_for_job(format_padded_clock(it.waited_ms()))),
    field("Restarts", 8, |it| it.only_for_job(it.entry.restarts)),
    field("Start", 19, |it| {
        format_date(it.entry.started_ms, if it.state.has_ended() { "None" } else { "Unknown" })
    }),
    field("State", 10, |it| it.state.long_name.to_owned()),
    field("StdErr", 20, |it| it.stream_path(|files| &files.stderr)),
    field("StdIn", 20, |it| it.stream_path(|files| &files.stdin)),
    field("StdOut", 20, |it| it.stream_path(|files| &files.stdout)),
    field("Submit", 19, |it| format_date(it.entry.submitted_ms, "Unknown")),
    field("SubmitLine", 20, |it| it.only_for_job(it.submission.as_ref().map_or("", |it| &it.command))),
    field("SystemCPU", 10, not_measured),
    field("Timelimit", 10, |it| it.only_for_job(format_time_limit(it.entry.limit_ms, format_padded_clock))),
    field("TimelimitRaw", 10, |it| {
        it.only_for_job(format_time_limit(it.entry.limit_ms, |ms| ms.div_ceil(60_000).to_string()))
    }),
    field("TotalCPU", 10, |it| format_cpu_time(it.entry.cpu_ms)),
    field("UID", 6, |it| it.only_for_job(it.entry.uid)),
    field("User", 9, |it| it.only_for_job(&it.entry.user)),
    field("UserCPU", 10, not_measured),
    field("WCKey", 10, |it| it.only_for_job(&it.entry.wckey)),
    field("WorkDir", 20, |it| it.files().map(|files| files.cwd.clone()).unwrap_or_default()),
];
