//! `squeue`: lists jobs and steps.

use super::format::{Field, Format, Sort, field};
use super::ids::Ids;
use super::job::{self, Job, Step};
use super::job_fields::{self, FIELDS, OF_FILES};
use super::state::{PENDING, State};
use super::values::{self, Unit};
use super::{Common, accepts, bare_error, default_from, items, partition, repeat};
use crate::commands::{Said, filter};
use crate::slurm::outage::{LONG_WAIT, WAIT};
use clap::Parser;
use dc_cli::Failed;
use dc_client::Connection;
use dc_model::cluster::detail::{Run, Selection};
use dc_model::shown::shown;
use std::cmp::Reverse;

const USUAL: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const LONG: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";
const START: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R";
const STEPS: &str = "%.15i %.8j %.9P %.8u %.9M %N";

#[derive(Parser, Debug)]
#[command(name = "squeue", about = "Lists the jobs of a dc cluster, as Slurm's squeue does")]
pub struct Cli {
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
    /// Waiting jobs, with their start times where these are known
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
    common: Common,
}

pub fn run(mut cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    cli.read_variables();
    let ids = Ids::parse(cli.jobs.iter().chain(&cli.steps));
    let ids = ids.map_err(|word| Failed::own(format!("Invalid job id: {}", shown(word))))?;
    let uids = filter::users(cli.user.as_deref(), cli.me)
        .map_err(|why| Failed::own(format!("Invalid user: {why}")))?;
    let uids: Vec<u32> = uids.into_iter().flatten().collect();
    let call = match (&cli.nodelist, &cli.steps) {
        (Some(_), _) => "slurm_load_node error",
        (None, Some(_)) => "slurm_get_job_steps error",
        (None, None) => "slurm_load_jobs error",
    };
    repeat(cli.iterate, call, said, |said| match cli.steps {
        Some(_) => cli.show_steps(&ids, &uids, said),
        None => cli.show_jobs(&ids, &uids, said),
    })
}

impl Cli {
    fn read_variables(&mut self) {
        if self.format.is_none() && self.fields.is_none() && !self.long && !self.start && self.steps.is_none()
        {
            default_from(&mut self.format, "SQUEUE_FORMAT");
            default_from(&mut self.fields, "SQUEUE_FORMAT2");
        }
        default_from(&mut self.account, "SQUEUE_ACCOUNT");
        default_from(&mut self.licenses, "SQUEUE_LICENSES");
        default_from(&mut self.name, "SQUEUE_NAMES");
        default_from(&mut self.partition, "SQUEUE_PARTITION");
        default_from(&mut self.qos, "SQUEUE_QOS");
        default_from(&mut self.sort, "SQUEUE_SORT");
        default_from(&mut self.states, "SQUEUE_STATES");
        if !self.me {
            default_from(&mut self.user, "SQUEUE_USERS");
        }
        self.array |= std::env::var_os("SQUEUE_ARRAY").is_some();
    }

    fn format<R>(&self, usual: &str, fields: &'static [Field<R>], what: &str) -> Result<Format<R>, Failed> {
        match (&self.format, &self.fields) {
            (None, Some(given)) => Format::long(given, fields, what),
            (given, _) => Format::short(given.as_deref().unwrap_or(usual), fields, what),
        }
    }

    fn draw<R>(
        &self,
        format: &Format<R>,
        rows: &[R],
        cluster: &str,
        said: &mut Said<'_>,
    ) -> Result<u8, Failed> {
        if !self.noheader {
            if self.long || self.iterate.is_some() {
                said.line(&values::heading())?;
            }
            if self.common.clusters.is_some() {
                said.line(&format!("CLUSTER: {cluster}"))?;
            }
            format.header(said.out)?;
        }
        rows.iter().try_for_each(|row| format.row(said.out, row))?;
        Ok(0)
    }

    /// Expands the nodes of `-w`, and checks that they exist.
    fn nodes(&self, connection: &mut Connection) -> Result<Vec<String>, Failed> {
        let nodes = filter::hosts(&self.nodelist)?;
        let all = if nodes.is_empty() { Vec::new() } else { connection.all_nodes(&())? };
        match nodes.iter().find(|name| all.iter().all(|node| node.name != **name)) {
            Some(name) => Err(Failed::own(format!("Invalid node name {}", shown(name)))),
            None => Ok(nodes),
        }
    }

    fn show_jobs(&self, ids: &Ids, uids: &[u32], said: &mut Said<'_>) -> Result<u8, Failed> {
        let usual = if self.start {
            START
        } else if self.long {
            LONG
        } else {
            USUAL
        };
        let format = self.format(usual, FIELDS, "job")?;
        let sort = self.sort.as_deref().or(self.start.then_some("S"));
        let sort = sort.map(|given| Sort::parse(given, FIELDS)).transpose()?;
        let states =
            self.states.as_deref().or(self.start.then_some(PENDING.short)).map(State::list).transpose();
        let states =
            states.map_err(|word| Failed::own(format!("Invalid job state specified: {}", shown(word))))?;
        let is_single = ids.all().count() == 1;
        let (mut connection, setup) =
            self.common.dial_within(Some(if is_single { LONG_WAIT } else { WAIT }))?;
        let nodes = self.nodes(&mut connection)?;
        let selection = Selection {
            uids: uids.to_vec(),
            names: items(self.name.as_deref()).map(str::to_owned).collect(),
            ended: states.iter().flatten().any(|state| state.has_ended()),
            files: format.has(OF_FILES),
            ..Selection::default()
        };
        let cluster = setup.name.clone();
        let mut jobs = job::list_recent(&mut connection, setup.clone(), selection, ids)?;
        if jobs.is_empty() && is_single && !job::is_known(&mut connection, setup, ids)? {
            return bare_error(said, "slurm_load_jobs error: Invalid job id specified");
        }
        jobs.retain(|job| {
            states.as_ref().map_or(!job.state.has_ended(), |states| states.contains(&job.state))
                && (nodes.is_empty() || job.run.nodes.iter().any(|node| nodes.contains(node)))
                && job.passes(self.account.as_deref(), 'a')
                && job.passes(self.partition.as_deref(), 'P')
                && job.passes(self.qos.as_deref(), 'q')
                && job.passes(self.reservation.as_deref(), 'v')
                && job.passes(self.licenses.as_deref(), 'W')
        });
        if self.array {
            jobs = jobs.into_iter().flat_map(Job::unfold).collect();
        }
        if self.noconvert {
            jobs.iter_mut().for_each(|job| job.unit = Unit::Kept);
        }
        jobs.sort_by_key(|job| (job.detail.id, job.task()));
        match sort {
            Some(sort) => jobs = sort.apply(jobs, job_fields::number),
            None => jobs.sort_by(|a, b| usual_order(a).cmp(&usual_order(b))),
        }
        self.draw(&format, &jobs, &cluster, said)
    }

    fn show_steps(&self, ids: &Ids, uids: &[u32], said: &mut Said<'_>) -> Result<u8, Failed> {
        if [&self.states, &self.qos, &self.reservation, &self.licenses].iter().any(|it| it.is_some()) {
            return Err(Failed::own("steps cannot be selected by state, QOS, reservation or licenses"));
        }
        let format = self.format(STEPS, STEP_FIELDS, "job step")?;
        let sort = Sort::parse(self.sort.as_deref().unwrap_or("P,i"), STEP_FIELDS)?;
        let (mut connection, setup) = self.common.dial_within(Some(LONG_WAIT))?;
        let nodes = self.nodes(&mut connection)?;
        let mut steps = job::steps(&mut connection, ids.jobs())?;
        steps.retain(|step| {
            let ticket = &step.detail.wants.ticket;
            ids.has_step(step.job, step.task, &step.label)
                && (uids.is_empty() || uids.contains(&step.detail.uid))
                && (nodes.is_empty() || run_of(step).nodes.iter().any(|node| nodes.contains(node)))
                && accepts(self.name.as_deref(), &step.detail.name)
                && accepts(self.account.as_deref(), &ticket.account)
                && partition(&ticket.queue).split(',').any(|queue| accepts(self.partition.as_deref(), queue))
        });
        let steps = sort.apply(steps, |letter, step| (letter == 'M').then(|| run_of(step).elapsed_ms));
        self.draw(&format, &steps, &setup.name, said)
    }
}

fn usual_order(job: &Job) -> (&str, &str, Reverse<u64>) {
    (job.partition(), job.state.short, Reverse(job.priority()))
}

fn run_of(step: &Step) -> Run {
    step.detail.runs.first().cloned().unwrap_or_default()
}

fn step_id(step: &Step) -> String {
    format!("{}{}.{}", step.job, step.task.map(|task| format!("_{task}")).unwrap_or_default(), step.label)
}

const STEP_FIELDS: &[Field<Step>] = &[
    field('A', "NumTasks", "TASKS", |it| it.detail.ranks.to_string()),
    field('i', "StepID", "STEPID", step_id),
    field('j', "StepName", "NAME", |it| it.detail.name.clone()),
    field('l', "TimeLimit", "LIMIT", |it| values::limit(it.detail.limit_ms, values::span)),
    field('M', "TimeUsed", "TIME", |it| values::span(run_of(it).elapsed_ms)),
    field('N', "Nodes", "NODELIST", |it| values::hosts(run_of(it).nodes.iter().map(String::as_str))),
    field('P', "Partition", "PARTITION", |it| partition(&it.detail.wants.ticket.queue).to_owned()),
    field('S', "StartTime", "START_TIME", |it| values::date(run_of(it).started_ms, "N/A")),
    field('u', "UserName", "USER", |it| values::owner(it.detail.uid).name),
    field('U', "UserID", "UID", |it| it.detail.uid.to_string()),
];
