//! The columns of dcacct. Names and formats follow sacct where it has the same column.

use dc_cli::columns::Column;
use dc_cli::times::memory;
use dc_model::Outcome;
use dc_model::cluster::books::{Entry, NOT_ENDED, Sum};
use jiff::Timestamp;
use jiff::tz::TimeZone;

pub const JOBS: &[Column<Entry>] = &[
    Column::word("jobid", |it| {
        format!("{}{}{}", it.id, if it.tasks.is_empty() { "" } else { "_" }, it.tasks)
    }),
    Column::number("parent", |it| unless_zero(it.parent, |id| id.to_string())),
    Column::word("jobname", |it| it.name.clone()),
    Column::word("user", |it| it.user.clone()),
    Column::number("uid", |it| it.uid.to_string()),
    Column::word("account", |it| it.account.clone()),
    Column::word("queue", |it| it.queue.clone()),
    Column::word("qos", |it| it.qos.clone()),
    Column::word("reservation", |it| it.reservation.clone()),
    Column::word("licenses", |it| it.licenses.clone()),
    Column::word("constraint", |it| it.features.clone()),
    Column::word("kernel", |it| it.kernel.clone()),
    Column::word("state", |it| it.state.clone()),
    Column::number("exitcode", exit_code),
    Column::word("submit", |it| unless_zero(it.submitted_ms, date)),
    Column::word("start", |it| unless_zero(it.started_ms, date)),
    Column::word("end", |it| date(it.ended_ms)),
    Column::number("elapsed", |it| span(it.elapsed_ms)),
    Column::number("elapsedraw", |it| (it.elapsed_ms / 1000).to_string()),
    Column::number("timelimit", |it| unless_zero(it.limit_ms, span)),
    Column::number("ncpus", |it| it.cores.to_string()),
    Column::number("nnodes", |it| it.nodes.to_string()),
    Column::word("nodelist", |it| it.nodelist.clone()),
    Column::number("totalcpu", |it| span(it.cpu_ms)),
    Column::number("cputime", |it| span(it.core_ms)),
    Column::number("cputimeraw", |it| (it.core_ms / 1000).to_string()),
    Column::number("gpus", |it| it.gpus.to_string()),
    Column::number("gputime", |it| span(it.gpu_ms)),
    Column::number("reqmem", |it| unless_zero(it.asked_bytes, memory)),
    Column::number("maxrss", |it| unless_zero(it.peak_bytes, memory)),
    Column::number("subtasks", |it| it.subtasks.to_string()),
    Column::number("cells", |it| it.cells.to_string()),
    Column::number("rate", |it| cells_per_s(it).map(|rate| format!("{rate:.1}")).unwrap_or_default()),
    Column::number("balance", |it| unless_zero(it.balance_permille, |n| format!("{:.3}", n as f64 / 1e3))),
    Column::number("restarts", |it| it.restarts.to_string()),
    Column::number("preemptions", |it| it.preemptions.to_string()),
    Column::number("preemptedby", |it| unless_zero(it.preempted_by, |id| id.to_string())),
    Column::number("lost", |it| span(it.lost_ms)),
    Column::number("saved", |it| span(it.saved_ms)),
];
pub const USUAL_JOBS: &str = "jobid,parent,jobname,user,account,ncpus,elapsed,totalcpu,maxrss,state,exitcode";
pub const BRIEF: &str = "jobid,state,exitcode";

pub const SUMS: &[Column<Sum>] = &[
    Column::word("user", |it| it.user.clone()),
    Column::word("account", |it| it.account.clone()),
    Column::word("queue", |it| it.queue.clone()),
    Column::word("kernel", |it| it.kernel.clone()),
    Column::word("month", |it| it.month.clone()),
    Column::number("jobs", |it| it.jobs.to_string()),
    Column::number("failed", |it| it.failed.to_string()),
    Column::number("corehours", |it| hours(it.core_ms)),
    Column::number("cpuhours", |it| hours(it.cpu_ms)),
    Column::number("losthours", |it| hours(it.lost_ms)),
    Column::number("savedhours", |it| hours(it.saved_ms)),
    Column::number("maxrss", |it| unless_zero(it.peak_bytes, memory)),
    Column::number("cells", |it| it.cells.to_string()),
    Column::number("restarts", |it| it.restarts.to_string()),
];
pub const USUAL_SUMS: &str = "jobs,failed,corehours,cpuhours,losthours,savedhours";

/// Normalizes the list of `-o`: drops widths, and replaces sacct's and dcqueue's synonyms with dcacct's names.
pub fn own_names(given: &str) -> String {
    let given = given.to_ascii_lowercase();
    let names = given.split([',', ' ']).map(|word| match word.split('%').next().unwrap_or_default() {
        "id" | "jobidraw" => "jobid",
        "name" => "jobname",
        "partition" => "queue",
        "cores" | "alloccpus" => "ncpus",
        "nodes" | "allocnodes" => "nnodes",
        name => name,
    });
    names.collect::<Vec<_>>().join(",")
}

pub fn cells_per_s(job: &Entry) -> Option<f64> {
    (job.elapsed_ms > 0).then(|| job.cells as f64 * 1e3 / job.elapsed_ms as f64)
}

fn unless_zero(value: u64, show: fn(u64) -> String) -> String {
    if value == 0 { String::new() } else { show(value) }
}

fn exit_code(job: &Entry) -> String {
    match Outcome::Exited(job.status as u8).signal() {
        _ if job.ended_ms == NOT_ENDED => String::new(),
        Some(signal) => format!("0:{signal}"),
        None => format!("{}:0", job.status),
    }
}

fn date(ms: u64) -> String {
    let time = Timestamp::from_millisecond(ms as i64).map(|at| at.to_zoned(TimeZone::system()));
    time.map(|time| time.strftime("%FT%T").to_string()).unwrap_or_default()
}

fn span(ms: u64) -> String {
    let s = ms / 1000;
    format!(
        "{}{:02}:{:02}:{:02}",
        unless_zero(s / 86_400, |days| format!("{days}-")),
        s / 3600 % 24,
        s / 60 % 60,
        s % 60
    )
}

fn hours(ms: u64) -> String {
    format!("{:.3}", ms as f64 / 3.6e6)
}
