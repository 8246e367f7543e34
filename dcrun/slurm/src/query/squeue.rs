//! `squeue`: lists jobs and steps.

use super::format::{SlurmFormatField, SlurmOutputFormat, SlurmSortKeys, field};
use super::ids::SlurmJobIdFilter;
use super::job::{self, SlurmJobRow, SlurmStepRow};
use super::job_fields::{self, FIELDS_NEEDING_FILES, FIELDS_NEEDING_STARTS, SQUEUE_FIELDS};
use super::json;
use super::state::{PENDING, SlurmJobState};
use super::values::{self, SlurmSizeUnit};
use super::{
    SlurmQueryArgs, comma_list_items, default_from_env, filter_accepts, partition_name,
    print_unprefixed_error, show_once_or_repeat,
};
use crate::outage::{LONG_OUTAGE_TIMEOUT, OUTAGE_TIMEOUT};
use clap::Parser;
use dc_cli::CliError;
use dc_client::SchedulerConnection;
use dc_model::cluster::query::detail::{JobDetailFilter, JobRunDetail};
use dc_model::format::format_clock;
use dc_model::syntax::escape::escaped;
use dcrun_commands::{CommandPrinter, filter};
use std::cmp::Reverse;

const DEFAULT_FORMAT: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const LONG_FORMAT: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";
const START_FORMAT: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R";
const STEPS_FORMAT: &str = "%.15i %.8j %.9P %.8u %.9M %N";

#[derive(Parser, Debug)]
#[command(name = "squeue", about = "Lists the jobs of a dc cluster, as Slurm's squeue does")]
pub(crate) struct SqueueCli {
    /// Jobs of these accounts
    #[arg(short = 'A', long, alias = "accounts", value_name = "ACCOUNTS")]
    account: Option<String>,
    /// All partitions; dc hides none
    #[arg(short, long, alias = "hide")]
    all: bool,
    /// A line for each task of an array
    #[arg(short = 'r', long)]
    array: bool,
    /// Fields by letter, such as "%.10i %j"
    #[arg(short = 'o', long, value_name = "FORMAT", allow_hyphen_values = true)]
    format: Option<String>,
    /// Fields by name, such as JobID:10,Name
    #[arg(short = 'O', long = "Format", value_name = "FIELDS", conflicts_with = "format")]
    fields: Option<String>,
    /// No header
    #[arg(short = 'h', long)]
    noheader: bool,
    /// Repeat every so many seconds
    #[arg(short, long, value_name = "SECONDS")]
    iterate: Option<u32>,
    /// These jobs, or tasks such as 12_3
    #[arg(short, long, value_name = "JOBS", num_args = 0..=1, default_missing_value = "")]
    jobs: Option<String>,
    #[command(flatten)]
    json: json::JsonOption,
    /// Jobs that ask for one of these licenses
    #[arg(short = 'L', long, value_name = "LICENSES")]
    licenses: Option<String>,
    /// More fields
    #[arg(short, long)]
    long: bool,
    /// Your own jobs
    #[arg(long)]
    me: bool,
    /// Jobs of these names
    #[arg(short, long, value_name = "NAMES")]
    name: Option<String>,
    /// Memory in megabytes
    #[arg(long)]
    noconvert: bool,
    /// Jobs that run on one of these nodes
    #[arg(short = 'w', long, alias = "nodes", value_name = "NODES")]
    nodelist: Option<String>,
    /// The jobs of other users
    #[arg(long)]
    notme: bool,
    /// With --json: only the number and state of each job
    #[arg(long)]
    only_job_state: bool,
    /// Jobs in these partitions
    #[arg(short, long, alias = "partitions", value_name = "PARTITIONS")]
    partition: Option<String>,
    /// Jobs with one of these QOS
    #[arg(short, long, value_name = "QOS")]
    qos: Option<String>,
    /// Jobs in this reservation
    #[arg(short = 'R', long, value_name = "NAME")]
    reservation: Option<String>,
    /// Sort by these letters of --format; a - reverses one
    #[arg(short = 'S', long, value_name = "LETTERS", allow_hyphen_values = true)]
    sort: Option<String>,
    /// Waiting jobs, with their expected start times and nodes
    #[arg(long)]
    start: bool,
    /// Jobs in these states, or all
    #[arg(short = 't', long, value_name = "STATES")]
    states: Option<String>,
    /// Steps instead of jobs
    #[arg(short, long, value_name = "STEPS", num_args = 0..=1, default_missing_value = "")]
    steps: Option<String>,
    /// Jobs of these users
    #[arg(short, long, alias = "users", value_name = "USERS")]
    user: Option<String>,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

pub(crate) fn run(mut cli: SqueueCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    cli.apply_env_defaults();
    let ids = SlurmJobIdFilter::parse(cli.jobs.iter().chain(&cli.steps));
    let ids = ids.map_err(|word| CliError::message(format!("Invalid job id: {}", escaped(word))))?;
    let uids = filter::parse_users(cli.user.as_deref(), cli.me)
        .map_err(|why| CliError::message(format!("Invalid user: {why}")))?;
    let uids: Vec<u32> = uids.into_iter().flatten().collect();
    let call = match (&cli.nodelist, &cli.steps) {
        (Some(_), _) => "slurm_load_node error",
        (None, Some(_)) => "slurm_get_job_steps error",
        (None, None) => "slurm_load_jobs error",
    };
    show_once_or_repeat(cli.iterate, call, printer, |printer| match cli.steps {
        Some(_) => cli.show_steps(&ids, &uids, printer),
        None => cli.show_jobs(&ids, &uids, printer),
    })
}

impl SqueueCli {
    fn apply_env_defaults(&mut self) {
        if self.format.is_none() && self.fields.is_none() && !self.long && !self.start && self.steps.is_none()
        {
            default_from_env(&mut self.format, "SQUEUE_FORMAT");
            default_from_env(&mut self.fields, "SQUEUE_FORMAT2");
        }
        default_from_env(&mut self.account, "SQUEUE_ACCOUNT");
        default_from_env(&mut self.licenses, "SQUEUE_LICENSES");
        default_from_env(&mut self.name, "SQUEUE_NAMES");
        default_from_env(&mut self.partition, "SQUEUE_PARTITION");
        default_from_env(&mut self.qos, "SQUEUE_QOS");
        default_from_env(&mut self.sort, "SQUEUE_SORT");
        default_from_env(&mut self.states, "SQUEUE_STATES");
        if !self.me {
            default_from_env(&mut self.user, "SQUEUE_USERS");
        }
        self.array |= std::env::var_os("SQUEUE_ARRAY").is_some();
    }

    fn shows_user(&self, uid: u32) -> bool {
        !self.notme || uid != nix::unistd::getuid().as_raw()
    }

    fn output_format<R>(
        &self,
        default_format: &str,
        fields: &'static [SlurmFormatField<R>],
        what: &str,
    ) -> Result<SlurmOutputFormat<R>, CliError> {
        match (&self.format, &self.fields) {
            (None, Some(given)) => SlurmOutputFormat::parse_name_format(given, fields, what),
            (given, _) => SlurmOutputFormat::parse_letter_format(
                given.as_deref().unwrap_or(default_format),
                fields,
                what,
            ),
        }
    }

    fn print_rows<R>(
        &self,
        format: &SlurmOutputFormat<R>,
        rows: &[R],
        cluster: &str,
        printer: &mut CommandPrinter<'_>,
    ) -> Result<u8, CliError> {
        if !self.noheader {
            if self.long || self.iterate.is_some() {
                printer.print_line(&values::timestamp_heading())?;
            }
            if self.common.clusters.is_some() {
                printer.print_line(&format!("CLUSTER: {cluster}"))?;
            }
            format.write_header(printer.out)?;
        }
        rows.iter().try_for_each(|row| format.write_row(printer.out, row))?;
        Ok(0)
    }

    /// Expands the nodes of `-w`, and checks that they exist.
    fn selected_nodes(&self, connection: &mut SchedulerConnection) -> Result<Vec<String>, CliError> {
        let mut nodes = filter::expand_hosts(&self.nodelist)?;
        for name in nodes.iter_mut().filter(|name| *name == "localhost") {
            let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
            let short = || host.split('.').next().unwrap_or_default().to_owned();
            *name = std::env::var("SLURMD_NODENAME").unwrap_or_else(|_| short());
        }
        let all = if nodes.is_empty() { Vec::new() } else { connection.all_nodes(&())? };
        match nodes.iter().find(|name| all.iter().all(|node| node.name != **name)) {
            Some(name) => Err(CliError::message(format!("Invalid node name {}", escaped(name)))),
            None => Ok(nodes),
        }
    }

    fn show_jobs(
        &self,
        ids: &SlurmJobIdFilter,
        uids: &[u32],
        printer: &mut CommandPrinter<'_>,
    ) -> Result<u8, CliError> {
        let default_format = if self.start {
            START_FORMAT
        } else if self.long {
            LONG_FORMAT
        } else {
            DEFAULT_FORMAT
        };
        let format = self.output_format(default_format, SQUEUE_FIELDS, "job")?;
        let sort = match self.sort.as_deref() {
            None if self.start => Some("S"),
            given => given,
        };
        let sort = sort.map(|given| SlurmSortKeys::parse(given, SQUEUE_FIELDS)).transpose()?;
        let states = match self.states.as_deref() {
            None if self.start => Some(PENDING.short_name),
            given => given,
        };
        let states = states
            .map(SlurmJobState::parse_filter)
            .transpose()
            .map_err(|word| CliError::message(format!("Invalid job state specified: {}", escaped(word))))?;
        let is_single = ids.job_specs().count() == 1;
        let (mut connection, setup) =
            self.common.connect_within(Some(if is_single { LONG_OUTAGE_TIMEOUT } else { OUTAGE_TIMEOUT }))?;
        let ids = &ids.resolved(&mut connection)?;
        let nodes = self.selected_nodes(&mut connection)?;
        let selection = JobDetailFilter {
            uids: uids.to_vec(),
            names: comma_list_items(self.name.as_deref()).map(str::to_owned).collect(),
            include_ended: states.iter().flatten().any(|state| state.has_ended()),
            include_files: self.json.is_given() || format.has_any_field(FIELDS_NEEDING_FILES),
            include_held_nodes: self.json.is_given(),
            ..JobDetailFilter::default()
        };
        let cluster = setup.name.clone();
        let mut jobs = job::fetch_recent_jobs(&mut connection, setup.clone(), selection, ids)?;
        if jobs.is_empty() && is_single && !job::is_any_job_known(&mut connection, setup, ids)? {
            return print_unprefixed_error(printer, "slurm_load_jobs error: Invalid job id specified");
        }
        jobs.retain(|job| {
            let has_wanted_state = match &states {
                Some(states) => states.contains(&job.state),
                None => !job.state.has_ended(),
            };
            has_wanted_state
                && self.shows_user(job.detail.uid)
                && (nodes.is_empty() || job.run.nodes.iter().any(|node| nodes.contains(node)))
                && (self.account.is_none()
                    || super::account_filter_accepts(self.account.as_deref(), &job.field_text('a')))
                && job.matches_filter(self.partition.as_deref(), 'P')
                && job.matches_filter(self.qos.as_deref(), 'q')
                && job.matches_filter(self.reservation.as_deref(), 'v')
                && job.matches_filter(self.licenses.as_deref(), 'W')
        });
        if self.json.is_given()
            || format.has_any_field(FIELDS_NEEDING_STARTS)
            || self.sort.as_ref().is_some_and(|letters| letters.contains(['S', 'e']))
            || self.start
        {
            job::add_expected_starts(&mut connection, &mut jobs)?;
        }
        if self.array {
            jobs = jobs.into_iter().flat_map(SlurmJobRow::expand_tasks).collect();
        }
        if self.noconvert {
            jobs.iter_mut().for_each(|job| job.unit = SlurmSizeUnit::Native);
        }
        raise_jobs_moved_to_the_top(&mut jobs);
        jobs.sort_by_key(|job| (job.detail.id, job.single_task_index()));
        match sort {
            Some(sort) => jobs = sort.sort_rows(jobs, job_fields::numeric_sort_key),
            None => jobs.sort_by(|a, b| default_sort_key(a).cmp(&default_sort_key(b))),
        }
        if self.json.is_given() {
            let describe = if self.only_job_state { json::jobs::job_state } else { json::jobs::job };
            return json::print_list(printer, &cluster, "jobs", jobs.iter().map(describe));
        }
        self.print_rows(&format, &jobs, &cluster, printer)
    }

    fn show_steps(
        &self,
        ids: &SlurmJobIdFilter,
        uids: &[u32],
        printer: &mut CommandPrinter<'_>,
    ) -> Result<u8, CliError> {
        if [&self.states, &self.qos, &self.reservation, &self.licenses].iter().any(|it| it.is_some()) {
            return Err(CliError::message("steps cannot be selected by state, QOS, reservation or licenses"));
        }
        let format = self.output_format(STEPS_FORMAT, STEP_FIELDS, "job step")?;
        let sort = SlurmSortKeys::parse(self.sort.as_deref().unwrap_or("P,i"), STEP_FIELDS)?;
        let (mut connection, setup) = self.common.connect_within(Some(LONG_OUTAGE_TIMEOUT))?;
        let ids = &ids.resolved(&mut connection)?;
        let nodes = self.selected_nodes(&mut connection)?;
        let mut steps = job::fetch_job_steps(&mut connection, ids.job_ids())?;
        steps.extend(super::scontrol_steps::fetch_batch_steps(&mut connection, setup.clone(), ids)?);
        steps.retain(|step| {
            let scheduling = &step.detail.resource_request.scheduling;
            ids.accepts_step(step.job, step.task, &step.label)
                && self.shows_user(step.detail.uid)
                && (uids.is_empty() || uids.contains(&step.detail.uid))
                && (nodes.is_empty() || first_run(step).nodes.iter().any(|node| nodes.contains(node)))
                && filter_accepts(self.name.as_deref(), &step.detail.name)
                && super::account_filter_accepts(self.account.as_deref(), &scheduling.account)
                && partition_name(&scheduling.queue)
                    .split(',')
                    .any(|queue| filter_accepts(self.partition.as_deref(), queue))
        });
        let steps = sort.sort_rows(steps, |letter, step| match letter {
            'M' => Some(first_run(step).elapsed_ms),
            _ => None,
        });
        if self.json.is_given() {
            return json::print_list(
                printer,
                &setup.name,
                "steps",
                steps.iter().map(|step| json::jobs::step(step, &setup.name)),
            );
        }
        self.print_rows(&format, &steps, &setup.name, printer)
    }
}

/// Shows a job that `scontrol top` has moved with a priority above the other waiting jobs of its user.
pub(super) fn raise_jobs_moved_to_the_top(jobs: &mut [SlurmJobRow]) {
    let is_moved = |job: &SlurmJobRow| job.state == PENDING && job.detail.resource_request.top_rank > 0;
    if !jobs.iter().any(is_moved) {
        return;
    }
    let mut highest = std::collections::BTreeMap::new();
    for job in jobs.iter().filter(|job| job.state == PENDING) {
        let of_user = highest.entry((job.detail.uid, job.partition().to_owned())).or_insert(0);
        *of_user = job.priority().max(*of_user);
    }
    for job in jobs.iter_mut().filter(|job| is_moved(job)) {
        let priority = highest[&(job.detail.uid, job.partition().to_owned())];
        let detail = std::rc::Rc::make_mut(&mut job.detail);
        detail.priority = priority + u64::from(detail.resource_request.top_rank);
    }
}

fn default_sort_key(job: &SlurmJobRow) -> (&str, &str, Reverse<u64>) {
    (job.partition(), job.state.short_name, Reverse(job.priority()))
}

pub(super) fn first_run(step: &SlurmStepRow) -> JobRunDetail {
    step.detail.runs.first().cloned().unwrap_or_default()
}

pub(super) fn step_id(step: &SlurmStepRow) -> String {
    format!("{}{}.{}", step.job, step.task.map(|task| format!("_{task}")).unwrap_or_default(), step.label)
}

const STEP_FIELDS: &[SlurmFormatField<SlurmStepRow>] = &[
    field('A', "NumTasks", "TASKS", |it| it.detail.ranks.to_string()),
    field('i', "StepID", "STEPID", step_id),
    field('j', "StepName", "NAME", |it| it.detail.name.clone()),
    field('l', "TimeLimit", "LIMIT", |it| values::format_time_limit(it.detail.limit_ms, format_clock)),
    field('M', "TimeUsed", "TIME", |it| format_clock(first_run(it).elapsed_ms)),
    field('N', "Nodes", "NODELIST", |it| {
        values::format_host_list(first_run(it).nodes.iter().map(String::as_str))
    }),
    field('P', "Partition", "PARTITION", |it| {
        partition_name(&it.detail.resource_request.scheduling.queue).to_owned()
    }),
    field('S', "StartTime", "START_TIME", |it| values::format_date(first_run(it).started_ms, "N/A")),
    field('u', "UserName", "USER", |it| values::look_up_user(it.detail.uid).name),
    field('U', "UserID", "UID", |it| it.detail.uid.to_string()),
];
