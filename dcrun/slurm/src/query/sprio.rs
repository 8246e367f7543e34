//! `sprio`: lists the factors of the priorities of pending jobs.

use super::format::{SlurmFormatField, SlurmOutputFormat, SlurmSortKeys, field};
use super::ids::SlurmJobIdFilter;
use super::job::{self, SlurmJobRow};
use super::state::PENDING;
use super::{
    SlurmQueryArgs, default_from_env, failed_call_message, filter_accepts, partition_name, report_outage,
};
use clap::Parser;
use dc_cli::CliError;
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::cluster::query::pending::PriorityFactors;
use dc_model::syntax::escape::escaped;
use dcrun_commands::{CommandPrinter, filter};

#[derive(Parser, Debug)]
#[command(name = "sprio", about = "Lists the priority factors of waiting jobs, as Slurm's sprio does")]
pub(crate) struct SprioCli {
    /// Fields by letter, such as "%.10i %Y"
    #[arg(short = 'o', long, value_name = "FORMAT", allow_hyphen_values = true)]
    format: Option<String>,
    /// These jobs
    #[arg(short, long, value_name = "JOBS", num_args = 0..=1, default_missing_value = "")]
    jobs: Option<String>,
    /// More fields
    #[arg(short, long)]
    long: bool,
    /// No header
    #[arg(short = 'h', long)]
    noheader: bool,
    /// Each factor from 0 to 1, without its weight
    #[arg(short, long)]
    norm: bool,
    /// Jobs in these partitions
    #[arg(short, long, value_name = "PARTITIONS")]
    partition: Option<String>,
    /// Sort by these letters of --format; a - reverses one
    #[arg(short = 'S', long, value_name = "LETTERS", allow_hyphen_values = true)]
    sort: Option<String>,
    /// Jobs of these users
    #[arg(short, long, alias = "users", value_name = "USERS")]
    user: Option<String>,
    /// The weights of the factors instead
    #[arg(short, long)]
    weights: bool,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

/// A job in one of its partitions, or without a job the line of the weights.
struct SprioRow {
    job: Option<(SlurmJobRow, String)>,
    factors: PriorityFactors,
    weights: PriorityFactors,
}

impl SprioRow {
    fn of_job(&self, text: impl Fn(&SlurmJobRow) -> String) -> String {
        self.job.as_ref().map(|(job, _)| text(job)).unwrap_or_default()
    }

    /// The sum of the factors, or what squeue shows for a job that `scontrol top` has moved.
    fn priority(&self) -> u64 {
        match &self.job {
            Some((job, _)) if job.detail.resource_request.top_rank > 0 => job.priority(),
            _ => self.factors.sum(),
        }
    }

    fn normalized(&self, factor: fn(&PriorityFactors) -> u64) -> String {
        match &self.job {
            Some(_) => format!("{:.7}", factor(&self.factors) as f64 / factor(&self.weights).max(1) as f64),
            None => factor(&self.weights).to_string(),
        }
    }

    /// The value by which the field with this letter sorts, if it is a factor or their sum.
    fn number(letter: char, row: &Self) -> Option<u64> {
        let PriorityFactors { age, size, fair_share, queue, qos, boost, .. } = row.factors;
        let numbers =
            [("aA", age), ("jJ", size), ("fF", fair_share), ("pP", queue), ("qQ", qos), ("S", boost)];
        numbers.into_iter().chain([("yY", row.priority())]).find(|it| it.0.contains(letter)).map(|it| it.1)
    }
}

const SPRIO_FIELDS: &[SlurmFormatField<SprioRow>] = &[
    field('a', "", "AGE", |it| it.normalized(|factors| factors.age)),
    field('A', "", "AGE", |it| it.factors.age.to_string()),
    field('b', "", "ASSOC", |it| it.normalized(|_| 0)),
    field('B', "", "ASSOC", |_| "0".to_owned()),
    field('c', "", "CLUSTER", |it| it.of_job(|job| job.setup.name.clone())),
    field('f', "", "FAIRSHARE", |it| it.normalized(|factors| factors.fair_share)),
    field('F', "", "FAIRSHARE", |it| it.factors.fair_share.to_string()),
    field('i', "", "JOBID", |it| {
        it.job.as_ref().map_or("Weights".to_owned(), |(job, _)| job.detail.id.to_string())
    }),
    field('j', "", "JOBSIZE", |it| it.normalized(|factors| factors.size)),
    field('J', "", "JOBSIZE", |it| it.factors.size.to_string()),
    field('n', "", "QOSNAME", |it| it.of_job(|job| job.field_text('q'))),
    field('N', "", "NICE", |it| it.of_job(|job| job.field_text('y'))),
    field('o', "", "ACCOUNT", |it| it.of_job(|job| job.field_text('a'))),
    field('p', "", "PARTITION", |it| it.normalized(|factors| factors.queue)),
    field('P', "", "PARTITION", |it| it.factors.queue.to_string()),
    field('q', "", "QOS", |it| it.normalized(|factors| factors.qos)),
    field('Q', "", "QOS", |it| it.factors.qos.to_string()),
    field('r', "", "PARTITION", |it| {
        it.job.as_ref().map(|(_, partition)| partition.clone()).unwrap_or_default()
    }),
    field('S', "", "SITE", |it| it.factors.boost.to_string()),
    field('t', "", "TRES", |_| String::new()),
    field('T', "", "TRES", |_| String::new()),
    field('u', "", "USER", |it| it.of_job(|job| job.field_text('u'))),
    field('y', "", "PRIORITY", |it| {
        it.of_job(|_| format!("{:.14}", it.priority() as f64 / f64::from(u32::MAX)))
    }),
    field('Y', "", "PRIORITY", |it| it.of_job(|_| it.priority().max(1).to_string())),
];

pub(crate) fn run(mut cli: SprioCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    default_from_env(&mut cli.format, "SPRIO_FORMAT");
    let listed = cli.list(printer);
    report_outage(listed, printer, failed_call_message("slurm_load_ctl_conf error"))
}

impl SprioCli {
    /// As in Slurm, the short format has only the factors that have a weight.
    fn default_format(&self, weights: &PriorityFactors) -> String {
        let factors = [
            ('A', weights.age),
            ('F', weights.fair_share),
            ('J', weights.size),
            ('P', weights.queue),
            ('Q', weights.qos),
        ];
        let column = |(letter, _): (char, u64)| match self.norm {
            true => format!(" %10{}", letter.to_ascii_lowercase()),
            false => format!(" %.10{letter}"),
        };
        let factors: String = factors.into_iter().filter(|it| it.1 > 0).map(column).collect();
        let user = if self.user.is_some() { " %.8u" } else { "" };
        match (self.norm, self.long) {
            (true, true) => "%.15i %9r %.8u %10y %10a %10b %10f %10j %10p %10q %20t".to_owned(),
            (false, true) => {
                "%.15i %9r %.8u %.10Y %.10S %.10A %.10B %.10F %.10J %.10P %.10Q %.11N %.20T".to_owned()
            }
            (true, false) => format!("%.15i %9r{user} %10y{factors}"),
            (false, false) => format!("%.15i %9r{user} %.10Y %.10S{factors}"),
        }
    }

    fn list(&self, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let ids = SlurmJobIdFilter::parse(&self.jobs)
            .map_err(|word| CliError::message(format!("Invalid job id: {}", escaped(word))))?;
        let uids = filter::parse_users(self.user.as_deref(), false)?.into_iter().flatten().collect();
        let sort = SlurmSortKeys::parse(self.sort.as_deref().unwrap_or("i"), SPRIO_FIELDS)?;
        let (mut connection, setup) = self.common.connect()?;
        let ids = ids.resolved(&mut connection)?;
        let mut jobs = job::fetch_job_rows(
            &mut connection,
            setup,
            JobDetailFilter { uids, ..Default::default() },
            &ids,
        )?;
        super::squeue::raise_jobs_moved_to_the_top(&mut jobs);
        jobs.retain(|job| job.state == PENDING && job.eligible_ms() > 0 && job.reason() != "BeginTime");
        let (weights, all) =
            connection.priority_factors(&jobs.iter().map(|job| job.detail.id).collect::<Vec<_>>())?;
        let queues = connection.queues_and_shares()?.0;
        let mut rows = Vec::new();
        for (job, factors) in jobs.into_iter().zip(all).filter_map(|(job, factors)| Some((job, factors?))) {
            let factors = PriorityFactors { nice: job.detail.resource_request.nice, ..factors };
            for name in
                job.partitions().split(',').filter(|name| filter_accepts(self.partition.as_deref(), name))
            {
                let factors = match queues.iter().find(|queue| partition_name(&queue.name) == name) {
                    Some(queue) => PriorityFactors { queue: queue.priority, ..factors },
                    None => factors,
                };
                rows.push(SprioRow { job: Some((job.clone(), name.to_owned())), factors, weights });
            }
        }
        if self.weights {
            rows = vec![SprioRow { job: None, factors: weights, weights }];
        }
        let format = self.format.clone().unwrap_or_else(|| self.default_format(&weights));
        let format = SlurmOutputFormat::parse_letter_format(&format, SPRIO_FIELDS, "job")?;
        if rows.is_empty() && (!ids.is_empty() || self.user.is_some()) {
            return printer.print_line("Unable to find jobs matching user/id(s) specified").map(|()| 0);
        }
        if !self.noheader {
            format.write_header(printer.out)?;
        }
        sort.sort_rows(rows, SprioRow::number)
            .iter()
            .try_for_each(|row| format.write_row(printer.out, row))?;
        Ok(0)
    }
}
