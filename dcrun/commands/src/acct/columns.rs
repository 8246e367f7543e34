//! The columns of dcacct. Names and formats follow sacct where it has the same column.

use dc_cli::columns::TableColumn;
use dc_cli::zone::local_zone;
use dc_model::Outcome;
use dc_model::cluster::query::accounting::{AccountingEntry, AccountingTotals, NOT_ENDED_MS};
use dc_model::format::format_padded_clock;
use dc_model::format::format_short_memory;
use jiff::Timestamp;

pub(crate) const JOB_COLUMNS: &[TableColumn<AccountingEntry>] = &[
    TableColumn::left_aligned("jobid", |it| {
        format!("{}{}{}", it.id, if it.tasks.is_empty() { "" } else { "_" }, it.tasks)
    }),
    TableColumn::numeric("parent", |it| format_unless_zero(it.parent, |id| id.to_string())),
    TableColumn::left_aligned("jobname", |it| it.name.clone()),
    TableColumn::left_aligned("user", |it| it.user.clone()),
    TableColumn::numeric("uid", |it| it.uid.to_string()),
    TableColumn::left_aligned("account", |it| it.account.clone()),
    TableColumn::left_aligned("queue", |it| it.queue.clone()),
    TableColumn::left_aligned("qos", |it| it.qos.clone()),
    TableColumn::left_aligned("reservation", |it| it.reservation.clone()),
    TableColumn::left_aligned("licenses", |it| it.licenses.clone()),
    TableColumn::left_aligned("constraint", |it| it.features.clone()),
    TableColumn::left_aligned("kernel", |it| it.kernel.clone()),
    TableColumn::left_aligned("state", |it| it.state.clone()),
    TableColumn::numeric("exitcode", format_exit_code),
    TableColumn::left_aligned("submit", |it| format_unless_zero(it.submitted_ms, format_local_date)),
    TableColumn::left_aligned("start", |it| format_unless_zero(it.started_ms, format_local_date)),
    TableColumn::left_aligned("end", |it| format_local_date(it.ended_ms)),
    TableColumn::numeric("elapsed", |it| format_padded_clock(it.elapsed_ms)),
    TableColumn::numeric("elapsedraw", |it| (it.elapsed_ms / 1000).to_string()),
    TableColumn::numeric("timelimit", |it| format_unless_zero(it.limit_ms, format_padded_clock)),
    TableColumn::numeric("ncpus", |it| it.cores.to_string()),
    TableColumn::numeric("nnodes", |it| it.nodes.to_string()),
    TableColumn::left_aligned("nodelist", |it| it.nodelist.clone()),
    TableColumn::numeric("totalcpu", |it| format_padded_clock(it.cpu_ms)),
    TableColumn::numeric("cputime", |it| format_padded_clock(it.core_ms)),
    TableColumn::numeric("cputimeraw", |it| (it.core_ms / 1000).to_string()),
    TableColumn::numeric("gpus", |it| it.gpus.to_string()),
    TableColumn::numeric("gputime", |it| format_padded_clock(it.gpu_ms)),
    TableColumn::numeric("reqmem", |it| format_unless_zero(it.asked_bytes, format_short_memory)),
    TableColumn::numeric("maxrss", |it| format_unless_zero(it.peak_bytes, format_short_memory)),
    TableColumn::numeric("subtasks", |it| it.subtasks.to_string()),
    TableColumn::numeric("cells", |it| it.cells.to_string()),
    TableColumn::numeric("rate", |it| cells_per_s(it).map(|rate| format!("{rate:.1}")).unwrap_or_default()),
    TableColumn::numeric("balance", |it| {
        format_unless_zero(it.balance_permille, |n| format!("{:.3}", n as f64 / 1e3))
    }),
    TableColumn::numeric("restarts", |it| it.restarts.to_string()),
    TableColumn::numeric("preemptions", |it| it.preemptions.to_string()),
    TableColumn::numeric("preemptedby", |it| format_unless_zero(it.preempted_by, |id| id.to_string())),
    TableColumn::numeric("lost", |it| format_padded_clock(it.lost_ms)),
    TableColumn::numeric("saved", |it| format_padded_clock(it.saved_ms)),
    TableColumn::numeric("allocmem", |it| format_unless_zero(it.mem_bytes, format_short_memory)),
    TableColumn::numeric("billing", |it| (it.peak_billing_milli() as f64 / 1e3).to_string()),
    TableColumn::numeric("charge", |it| format_hours(it.charge_ms())),
];
pub(crate) const DEFAULT_JOB_COLUMNS: &str =
    "jobid,parent,jobname,user,account,ncpus,elapsed,totalcpu,maxrss,state,exitcode";
/// The default columns that give way on a narrow terminal, the most useful first.
pub(crate) const OPTIONAL_JOB_COLUMNS: &[&str] =
    &["parent", "ncpus", "maxrss", "totalcpu", "user", "account"];
pub(crate) const BRIEF_JOB_COLUMNS: &str = "jobid,state,exitcode";

pub(crate) const SUM_COLUMNS: &[TableColumn<AccountingTotals>] = &[
    TableColumn::left_aligned("user", |it| it.user.clone()),
    TableColumn::left_aligned("account", |it| it.account.clone()),
    TableColumn::left_aligned("queue", |it| it.queue.clone()),
    TableColumn::left_aligned("kernel", |it| it.kernel.clone()),
    TableColumn::left_aligned("month", |it| it.month.clone()),
    TableColumn::left_aligned("qos", |sum| sum.qos.clone()),
    TableColumn::numeric("jobs", |it| it.jobs.to_string()),
    TableColumn::numeric("failed", |it| it.failed.to_string()),
    TableColumn::numeric("corehours", |it| format_hours(it.core_ms)),
    TableColumn::numeric("cpuhours", |it| format_hours(it.cpu_ms)),
    TableColumn::numeric("losthours", |it| format_hours(it.lost_ms)),
    TableColumn::numeric("savedhours", |it| format_hours(it.saved_ms)),
    TableColumn::numeric("maxrss", |it| format_unless_zero(it.peak_bytes, format_short_memory)),
    TableColumn::numeric("cells", |it| it.cells.to_string()),
    TableColumn::numeric("restarts", |it| it.restarts.to_string()),
    TableColumn::numeric("gpuhours", |it| format_hours(it.gpu_ms)),
    TableColumn::numeric("charge", |it| format_hours(it.billing_ms)),
];
pub(crate) const DEFAULT_SUM_COLUMNS: &str = "jobs,failed,corehours,cpuhours,losthours,savedhours";
pub(crate) const OPTIONAL_SUM_COLUMNS: &[&str] = &["failed", "losthours", "savedhours"];

pub(crate) fn cells_per_s(job: &AccountingEntry) -> Option<f64> {
    match job.elapsed_ms {
        0 => None,
        elapsed_ms => Some(job.cells as f64 * 1e3 / elapsed_ms as f64),
    }
}

fn format_unless_zero(value: u64, show: fn(u64) -> String) -> String {
    if value == 0 { String::new() } else { show(value) }
}

fn format_exit_code(job: &AccountingEntry) -> String {
    match Outcome::Exited(job.status as u8).signal() {
        _ if job.ended_ms == NOT_ENDED_MS => String::new(),
        Some(signal) => format!("0:{signal}"),
        None => format!("{}:0", job.status),
    }
}

fn format_local_date(ms: u64) -> String {
    let time = Timestamp::from_millisecond(ms as i64).map(|at| at.to_zoned_datetime(local_zone()));
    time.map(|time| time.strftime("%FT%T").to_string()).unwrap_or_default()
}

fn format_hours(ms: u64) -> String {
    format!("{:.3}", ms as f64 / 3.6e6)
}
