//! The fields of sacct. An ambiguous abbreviation means the first field that matches.

use super::ids;
use super::job::{self, Job};
use super::state::{CANCELLED, State, TIMEOUT};
use super::table::{Field, field};
use super::values::{self, NULL, Unit, date, full_span, limit, owner, size};
use dc_model::cluster::PolicyWants;
use dc_model::cluster::books::{Entry, NOT_ENDED};
use dc_model::cluster::detail::Files;
use dc_model::job::Array;
use dc_model::{Counts, slurm};
use std::rc::Rc;

/// Fields that the accounting database lacks. They are empty or less exact once the scheduler has forgotten a job.
pub const OF_SCHEDULER: &[&str] = &["AllocTRES", "Priority", "ReqCPUS", "ReqTRES"];
pub const OF_FILES: &[&str] = &["StdErr", "StdIn", "StdOut", "WorkDir"];

#[derive(Clone)]
pub struct Row {
    pub entry: Entry,
    /// The job that the row belongs to, and its tasks.
    pub id: u64,
    pub tasks: Option<Array>,
    /// The step's label: `batch` or a number. `None` in the row of the job itself.
    pub step: Option<String>,
    pub state: State,
    pub job: Option<Rc<Job>>,
    pub cluster: Rc<str>,
    pub unit: Unit,
}

impl Row {
    pub fn task(&self) -> Option<u32> {
        ids::single(self.tasks.as_ref())
    }

    fn with_step(&self, id: String) -> String {
        self.step.iter().fold(id, |id, step| format!("{id}.{step}"))
    }

    fn id(&self) -> String {
        self.with_step(match (&self.tasks, self.task()) {
            (None, _) => self.id.to_string(),
            (_, Some(task)) => format!("{}_{task}", self.id),
            (Some(tasks), None) => format!("{}_[{}]", self.id, ids::task_list(tasks)),
        })
    }

    /// Formats a value that is shown for jobs and left empty for steps.
    fn of_job(&self, text: impl ToString) -> String {
        if self.step.is_none() { text.to_string() } else { String::new() }
    }

    fn of_step(&self, text: impl ToString) -> String {
        if self.step.is_some() { text.to_string() } else { String::new() }
    }

    /// Formats the squeue field with this letter.
    fn listed(&self, letter: char) -> String {
        self.of_job(
            self.job.as_ref().map(|job| job.text(letter)).filter(|text| text != NULL).unwrap_or_default(),
        )
    }

    fn file(&self, pattern: fn(&Files) -> &String) -> String {
        let node = self.entry.nodelist.split(',').next().unwrap_or_default();
        let name = self.job.as_ref().map(|job| job::file(&job.detail, self.task(), node, pattern));
        self.of_job(name.unwrap_or_default())
    }

    fn nodes(&self) -> u64 {
        let asked =
            self.job.as_ref().filter(|_| self.step.is_none()).map(|job| job::nodes_asked(&job.detail));
        self.entry.nodes.max(asked.unwrap_or(1).into())
    }

    fn cores(&self) -> String {
        self.entry.cores.to_string()
    }

    fn cores_asked(&self) -> u64 {
        let listed = self.job.as_ref().filter(|_| self.entry.cores == 0).map(|job| job.run.cores.into());
        listed.unwrap_or(self.entry.cores).max(1)
    }

    fn mem_bytes(&self) -> u64 {
        self.entry.asked_bytes.saturating_mul(self.nodes())
    }

    fn tres(&self) -> String {
        let resources = self.job.as_ref().map(|job| job.detail.resources.clone());
        let booked = || {
            Counts::parse(&format!("gpu:{}", self.entry.gpus / self.nodes())).filter(|_| self.entry.gpus > 0)
        };
        let resources = resources.filter(|_| self.step.is_none()).or_else(booked).unwrap_or_default();
        values::tres(self.cores_asked(), self.mem_bytes(), self.nodes(), &resources, self.unit)
    }

    fn peak(&self) -> String {
        let is_known = self.entry.ended_ms != NOT_ENDED;
        if is_known { self.of_step(size(self.entry.peak_bytes, 'K', self.unit)) } else { String::new() }
    }

    fn waited_ms(&self) -> u64 {
        let Entry { submitted_ms, started_ms, ended_ms, .. } = self.entry;
        let now = jiff::Timestamp::now().as_millisecond() as u64;
        if started_ms > 0 { started_ms } else { ended_ms.min(now) }.saturating_sub(submitted_ms)
    }

    /// The steps of a job that was stopped count as cancelled.
    fn is_stopped_step(&self) -> bool {
        self.step.is_some() && [CANCELLED, TIMEOUT].contains(&self.state)
    }
}

fn cpu_time(ms: u64) -> String {
    match ms {
        1..3_600_000 => format!("{:02}:{:02}.{:03}", ms / 60_000, ms / 1000 % 60, ms % 1000),
        _ => full_span(ms),
    }
}

fn exit_code(row: &Row) -> String {
    if row.is_stopped_step() {
        "0:15".to_owned()
    } else {
        row.state.exit_code(row.entry.status as u8, row.entry.signal as u8)
    }
}

fn node_list(row: &Row) -> String {
    values::or(&values::hosts(row.entry.nodelist.split_terminator(',')), "None assigned")
}

/// The empty value of a field that dc does not measure.
fn blank(_: &Row) -> String {
    String::new()
}

pub const FIELDS: &[Field<Row>] = &[
    field("Account", 10, |it| it.entry.account.clone()),
    field("AdminComment", 15, blank),
    field("AllocCPUS", 10, Row::cores),
    field("AllocNodes", 10, |it| it.entry.nodes.to_string()),
    field("AllocTRES", 10, |it| if it.entry.started_ms > 0 { it.tres() } else { String::new() }),
    field("AveCPU", 10, |it| it.of_step(full_span(it.entry.cpu_ms / it.entry.subtasks.max(1)))),
    field("AveDiskRead", 14, blank),
    field("AveDiskWrite", 14, blank),
    field("AvePages", 10, blank),
    field("AveRSS", 10, blank),
    field("AveVMSize", 10, blank),
    field("Cluster", 10, |it| it.cluster.to_string()),
    field("Comment", 14, |it| it.of_job(&it.entry.comment)),
    field("Constraints", 19, |it| it.of_job(&it.entry.features)),
    field("ConsumedEnergy", 14, blank),
    field("CPUTime", 10, |it| full_span(it.entry.elapsed_ms / 1000 * it.entry.cores * 1000)),
    field("CPUTimeRAW", 10, |it| (it.entry.elapsed_ms / 1000 * it.entry.cores).to_string()),
    field("DerivedExitCode", 15, blank),
    field("Elapsed", 10, |it| full_span(it.entry.elapsed_ms)),
    field("ElapsedRaw", 10, |it| (it.entry.elapsed_ms / 1000).to_string()),
    field("Eligible", 19, |it| {
        date(it.job.as_ref().map_or(it.entry.submitted_ms, |job| job.eligible_ms()), "Unknown")
    }),
    field("End", 19, |it| date(it.entry.ended_ms, "Unknown")),
    field("ExitCode", 8, exit_code),
    field("GID", 6, |it| it.of_job(owner(it.entry.uid as u32).gid)),
    field("Group", 9, |it| it.of_job(owner(it.entry.uid as u32).group)),
    field("JobID", -12, Row::id),
    field("JobIDRaw", -12, |it| it.with_step(slurm::job_id(it.id, it.task()).to_string())),
    field("JobName", 10, |it| it.entry.name.clone()),
    field("Licenses", 10, |it| it.of_job(&it.entry.licenses)),
    field("MaxDiskRead", 12, blank),
    field("MaxDiskWrite", 12, blank),
    field("MaxPages", 8, blank),
    field("MaxRSS", 10, Row::peak),
    field("MaxRSSNode", 10, blank),
    field("MaxRSSTask", 10, blank),
    field("MaxVMSize", 10, blank),
    field("NCPUS", 10, Row::cores),
    field("NNodes", 8, |it| it.nodes().to_string()),
    field("NodeList", 15, node_list),
    field("NTasks", 8, |it| it.of_step(it.entry.subtasks)),
    field("Partition", 10, |it| it.of_job(super::partition(&it.entry.queue))),
    field("Planned", 10, |it| it.of_job(full_span(it.waited_ms()))),
    field("Priority", 10, |it| it.listed('Q')),
    field("QOS", 10, |it| it.of_job(values::or(&it.entry.qos, PolicyWants::DEFAULT_QOS))),
    field("Reason", 22, |it| {
        it.of_job(
            it.job
                .as_ref()
                .filter(|_| !it.state.has_ended())
                .map_or(values::or(&it.entry.cause, "None"), |job| job.reason().to_owned()),
        )
    }),
    field("ReqCPUS", 8, |it| it.cores_asked().to_string()),
    field("ReqMem", 10, |it| it.of_job(size(it.mem_bytes(), 'M', it.unit))),
    field("ReqNodes", 8, |it| it.nodes().to_string()),
    field("ReqTRES", 10, |it| it.of_job(it.tres())),
    field("Reservation", 20, |it| it.of_job(&it.entry.reservation)),
    field("Reserved", 10, |it| it.of_job(full_span(it.waited_ms()))),
    field("Restarts", 8, |it| it.of_job(it.entry.restarts)),
    field("Start", 19, |it| date(it.entry.started_ms, if it.state.has_ended() { "None" } else { "Unknown" })),
    field("State", 10, |it| if it.is_stopped_step() { CANCELLED } else { it.state }.long.to_owned()),
    field("StdErr", 20, |it| it.file(|files| &files.stderr)),
    field("StdIn", 20, |it| it.file(|files| &files.stdin)),
    field("StdOut", 20, |it| it.file(|files| &files.stdout)),
    field("Submit", 19, |it| date(it.entry.submitted_ms, "Unknown")),
    field("SystemCPU", 10, blank),
    field("Timelimit", 10, |it| it.of_job(limit(it.entry.limit_ms, full_span))),
    field("TimelimitRaw", 10, |it| it.of_job(limit(it.entry.limit_ms, |ms| ms.div_ceil(60_000).to_string()))),
    field("TotalCPU", 10, |it| cpu_time(it.entry.cpu_ms)),
    field("UID", 6, |it| it.of_job(it.entry.uid)),
    field("User", 9, |it| it.of_job(&it.entry.user)),
    field("UserCPU", 10, blank),
    field("WCKey", 10, |it| it.of_job(&it.entry.wckey)),
    field("WorkDir", 20, |it| it.listed('Z')),
];
