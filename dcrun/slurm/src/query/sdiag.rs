//! `sdiag`: what the scheduler has done since its start, in the lines that monitoring programs read.

use super::{SlurmQueryArgs, failed_call_message, report_outage};
use clap::Parser;
use dc_cli::CliError;
use dc_cli::zone::local_zone;
use dc_model::cluster::query::detail::JobDetailFilter;
use dcrun_commands::CommandPrinter;
use jiff::Timestamp;

#[derive(Parser, Debug)]
#[command(name = "sdiag", about = "Shows the statistics of a dc scheduler, as Slurm's sdiag does")]
pub(crate) struct SdiagCli {
    /// All statistics, as without this option
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

pub(crate) fn run(cli: SdiagCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let shown = show_statistics(&cli, printer);
    report_outage(shown, printer, failed_call_message("slurm_get_statistics"))
}

fn format_time(unix_ms: u64) -> String {
    let time = Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or_default();
    format!("{} ({})", time.to_zoned_datetime(local_zone()).strftime("%a %b %e %T %Y"), time.as_second())
}

fn show_statistics(cli: &SdiagCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let (mut connection, setup) = cli.common.connect()?;
    let counts = connection.statistics()?;
    let now = format_time(setup.now_ms);
    let rows =
        super::job::fetch_job_rows(&mut connection, setup, JobDetailFilter::default(), &Default::default())?;
    let pending = rows.iter().filter(|row| row.state == super::state::PENDING).count();
    let running = rows.iter().filter(|row| row.state == super::state::RUNNING).count();
    let passes = counts.passes.max(1);
    let minutes =
        (Timestamp::now().as_millisecond().cast_unsigned().saturating_sub(counts.since_ms) / 60_000).max(1);
    let stars = "*".repeat(55);
    // One pass of dc starts jobs in order and backfills, so both sections have the same passes.
    let text = format!(
        "{stars}\nsdiag output at {now}\nData since      {since}\n{stars}\n\
         Server thread count:  1\nAgent queue size:     0\nDBD Agent queue size: {unwritten}\n\n\
         Jobs submitted: {submitted}\nJobs started:   {started}\nJobs completed: {completed}\n\
         Jobs canceled:  {cancelled}\nJobs failed:    {failed}\n\n\
         Job states ts:  {now}\nJobs pending:   {pending}\nJobs running:   {running}\n\n\
         Main schedule statistics (microseconds):\n\tLast cycle:   {last}\n\tMax cycle:    {longest}\n\
         \tTotal cycles: {total}\n\tMean cycle:   {mean}\n\tMean depth cycle:  {depth}\n\
         \tCycles per minute: {per_minute}\n\tLast queue length: {pending}\n\n\
         Backfilling stats\n\tTotal backfilled jobs (since last slurm start): {backfilled}\n\
         \tTotal backfilled jobs (since last stats cycle start): {backfilled}\n\
         \tTotal backfilled heterogeneous job components: 0\n\tTotal cycles: {total}\n\tLast cycle: {last}\n\
         \tMax cycle:  {longest}\n\tMean cycle: {mean}\n\tDepth Mean: {depth}\n\tLast queue length: {pending}\n",
        since = format_time(counts.since_ms),
        unwritten = counts.unwritten,
        submitted = counts.submitted,
        started = counts.started,
        completed = counts.completed,
        cancelled = counts.cancelled,
        failed = counts.failed,
        last = counts.last_pass_us,
        longest = counts.longest_pass_us,
        total = counts.passes,
        mean = counts.all_passes_us / passes,
        depth = counts.examined / passes,
        per_minute = counts.passes / minutes,
        backfilled = counts.backfilled,
    );
    printer.print_raw(&text)?;
    Ok(0)
}
