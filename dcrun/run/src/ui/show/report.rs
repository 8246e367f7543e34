//! Formats a job's report, as text and as a JSON event.

use crate::events;
use crate::events::{JsonEvent, SlowestSubtaskJson};
use crate::history::SavedReport;
use crate::job_description::JobDescription;
use crate::measured_run::{ADVICE_PREFIX, MeasuredRun};
use crate::prepare::learned::LearnedSplitSaving;
use dc_client::report::{
    AttemptLocation, JobRunProgress, JobRunReport, JobRunState, RequestResizeSummary, SlowestSubtask,
    SlownessCause,
};
use dc_model::format::{count_with_noun, format_count, format_precise_duration, plural};
use dc_model::job::{JobRecord, JobSubtasks, MergeKind};
use dc_model::syntax::size;

/// The least saving for which a way to balance a job is named: in ns, and as a part of its time.
const ADVISED_SAVING_NS_MIN: u64 = 250_000_000;
const ADVISED_SAVING_SHARE_MIN: f64 = 0.08;
/// In a shorter MPI job, waiting may be that of its start.
const ADVISED_WAITING_JOB_NS_MIN: u64 = 5_000_000_000;

/// Formats a job's report as text lines. `host` returns the name of a cluster's node.
#[must_use]
pub(crate) fn report_lines(
    subtasks: &JobSubtasks,
    report: &JobRunReport,
    host: &dyn Fn(u32) -> String,
) -> Vec<String> {
    let mut lines = vec![timing_line(report), core_time_line(report)];
    lines.extend(report.slowest.as_ref().map(|slowest| slowest_line(subtasks, slowest, host)));
    lines.extend(resized_limits_lines(&report.resized));
    lines
}

/// Like [`report_lines`], for a job whose subtasks have no costs.
#[must_use]
pub(crate) fn plain_report_lines(subtasks: &JobSubtasks, report: &JobRunReport) -> Vec<String> {
    let mut took = run_time_phrase(report);
    if report.usable > 0 && report.core_ns > 0 {
        let cores = count_with_noun(report.usable.into(), "core", "cores");
        took += &format!("; efficiency {:.1} % of {cores}", report.efficiency * 100.0);
    }
    let mut lines = vec![took, core_time_line(report)];
    if let Some(slowest) = report.slowest.as_ref().filter(|_| subtasks.len() > 1) {
        let name = subtasks.label(slowest.subtask).map(|name| format!(" ({name})")).unwrap_or_default();
        lines.push(format!(
            "slowest: subtask {}{name}, {}",
            slowest.subtask,
            format_precise_duration(slowest.ran_ns)
        ));
    }
    lines.extend(resized_limits_lines(&report.resized));
    lines
}

/// Names the subtasks that have failed for good.
#[must_use]
pub(crate) fn failure_lines(subtasks: &JobSubtasks, report: &JobRunReport) -> Vec<String> {
    const LISTED_MAX: usize = 20;
    let mut lines = Vec::new();
    for (subtask, outcome) in report.failures.iter().take(LISTED_MAX) {
        let Some(name) = subtasks.label(*subtask) else { continue };
        lines.push(format!("  subtask {subtask} ({name}): {}", super::failure::describe_outcome(*outcome)));
    }
    if !lines.is_empty() && report.failures.len() > LISTED_MAX {
        lines.push(format!("  and {} more", report.failures.len() - LISTED_MAX));
    }
    lines
}

/// Formats how the subtasks' memory and time limits were changed during the job: one line for each that changed.
pub(crate) fn resized_limits_lines(resized: &RequestResizeSummary) -> impl Iterator<Item = String> {
    let line = |what: &str, raises: u64, most: String, later: Option<String>| {
        let mut parts = Vec::new();
        if raises > 0 {
            parts.push(format!("{} got more, up to {most}", count_with_noun(raises, "retry", "retries")));
        }
        if let Some(later) = later {
            parts.push(format!("later subtasks got {later}, based on what earlier ones used"));
        }
        if parts.is_empty() { None } else { Some(format!("{what}: {}", parts.join("; "))) }
    };
    let factor = resized.later_mem_factor;
    let memory = if factor > 0.0 { Some(format!("{factor} times their request")) } else { None };
    let time = if resized.later_time_s > 0 { Some(format!("{} s", resized.later_time_s)) } else { None };
    let memory = line("memory", resized.mem_raises, size::format_size(resized.mem_most_bytes), memory);
    memory.into_iter().chain(line("time", resized.time_raises, format!("{} s", resized.time_most_s), time))
}

/// Describes the time that splitting the domain by measured times (`--split learned`) would save.
#[must_use]
pub(crate) fn saving_line(
    LearnedSplitSaving { split, predicted_ns, saved_ns }: &LearnedSplitSaving,
) -> String {
    let share = *saved_ns as f64 / (saved_ns + predicted_ns) as f64;
    format!(
        "the next run with --split {split} would save {:.0} % and take about {}",
        share * 100.0,
        format_precise_duration(*predicted_ns)
    )
}

/// Names the option that balances a job on a domain within its run, if that would save enough.
#[must_use]
pub(crate) fn balancing_advice(record: &JobRecord, report: &JobRunReport) -> Option<String> {
    let share = report.imbalance_ns as f64 / report.wall_ns.max(1) as f64;
    let is_worth = report.imbalance_ns >= ADVISED_SAVING_NS_MIN && share >= ADVISED_SAVING_SHARE_MIN;
    let is_whole = report.progress.state == JobRunState::Done && record.domain.is_some();
    let saving =
        format!("would save up to {:.0} % ({})", share * 100.0, format_precise_duration(report.imbalance_ns));
    match (record.options.mpi.is_some(), record.options.rebalances()) {
        _ if !is_whole || record.options.is_dynamic() => None,
        (true, false) if !is_worth && waits_in_mpi(report) && report.wall_ns >= ADVISED_WAITING_JOB_NS_MIN => Some(
            "the ranks worked equally long, yet waited much: if their load moves, --rebalance follows it".to_owned(),
        ),
        _ if !is_worth => None,
        (false, _) if record.options.merges.iter().any(|it| it.kind == MergeKind::Mean) => None,
        (false, _) => Some(format!("the cores were unevenly loaded: --split dynamic {saving}")),
        (true, false) => Some(format!(
            "the ranks were unevenly loaded: --rebalance {saving}, if the kernel takes several subtasks and checkpoints"
        )),
        (true, true) => Some(
            "the ranks were unevenly loaded, and not rebalanced: the kernel has not checkpointed, or a restart would not have paid"
                .to_owned(),
        ),
    }
}

/// Whether an MPI job's efficiency is much lower than its balance explains.
fn waits_in_mpi(report: &JobRunReport) -> bool {
    report.has_mpi_time && report.balance_time.is_some_and(|balance| balance * report.efficiency < 0.8)
}

/// Describes the job's state and how many subtasks are done.
#[must_use]
pub(crate) fn job_status_line(status: &JobRunProgress) -> String {
    let JobRunProgress { state, done, failed, total } = *status;
    let subtasks = plural(total, "subtask", "subtasks");
    match state {
        JobRunState::Running => {
            format!("running, {} of {} {subtasks} done", format_count(done), format_count(total))
        }
        JobRunState::Done => format!("done, {} {subtasks}", format_count(total)),
        JobRunState::Interrupted => {
            format!("interrupted at {} of {} {subtasks}", format_count(done), format_count(total))
        }
        JobRunState::Failed if failed == 0 => {
            format!("failed with {} of {} {subtasks} done", format_count(done), format_count(total))
        }
        JobRunState::Failed => {
            format!(
                "failed: {} of {} {subtasks}; {} done",
                format_count(failed),
                format_count(total),
                format_count(done)
            )
        }
    }
}

fn run_time_phrase(report: &JobRunReport) -> String {
    let mut line = format!("took {}", format_precise_duration(report.wall_ns));
    if report.runs > 1 {
        line.push_str(&format!(" in {} runs", report.runs));
    }
    if let Some(ns) = report.predicted_ns {
        line += &format!(
            ", predicted {} ({})",
            format_precise_duration(ns),
            percent_deviation(report.wall_ns, ns)
        );
    }
    line
}

/// Formats the report line with the job's actual and predicted run time, its balance and its efficiency.
fn timing_line(report: &JobRunReport) -> String {
    let mut line = run_time_phrase(report);
    if report.predicted_ns.is_none() {
        line.push_str(", nothing was predicted");
    }
    line.push_str(&format!("; balance {:.3} in cells, ", report.balance));
    if report.usable == 0 {
        return line + "unknown in time: it was followed only in part";
    }
    let since = if report.rebalances > 0 { " since the last rebalancing" } else { "" };
    line.push_str(&match report.balance_time {
        Some(balance) => {
            format!("{balance:.3} in time{since}; efficiency {:.1} % of ", report.efficiency * 100.0)
        }
        None if report.has_mpi_time => "unknown in time; ".to_owned(),
        None => "unknown in time (--mpi-time measures it); ".to_owned(),
    });
    line.push_str(&format!("{} {}", report.usable, plural(u64::from(report.usable), "core", "cores")));
    if report.usable < report.cores {
        line.push_str(&format!(" (of {})", report.cores));
    }
    line.push_str(super::balance::evened_out_note(report.balance_time.unwrap_or(1.0), report.efficiency));
    line.push_str(if waits_in_mpi(report) && report.rebalances == 0 {
        ", as the ranks waited in MPI"
    } else {
        ""
    });
    line
}

fn percent_deviation(found: u64, predicted: u64) -> String {
    if predicted == 0 {
        return "-".to_owned();
    }
    format!("{:+.0} %", (found as f64 / predicted as f64 - 1.0) * 100.0)
}

/// Formats the report line with the job's core time, and how much of it was wasted.
fn core_time_line(report: &JobRunReport) -> String {
    let mut line = format!("{} core-hours", format_core_hours(report.core_ns));
    if report.rebalances > 0 {
        line.push_str(&format!("; rebalanced {}", count_with_noun(report.rebalances, "time", "times")));
    }
    if report.attempts_lost == 0 {
        line.push_str(&match report.lost_ns {
            // A resume may lack the records that say what its earlier runs had computed.
            0 if report.runs > 1 => String::new(),
            0 => ", nothing lost".to_owned(),
            ns => format!(", {} of work repeated", format_precise_duration(ns)),
        });
        return line;
    }
    line.push_str(&format!(
        "; work lost: {} of {} {} ({} {})",
        format_precise_duration(report.lost_ns),
        format_count(report.attempts_lost),
        plural(report.attempts_lost, "attempt", "attempts"),
        format_count(report.restarts),
        plural(report.restarts, "restart", "restarts"),
    ));
    if report.unmeasured > 0 {
        line.push_str(&format!(", {} of them not measured", format_count(report.unmeasured)));
    }
    line
}

/// Core hours with three significant digits.
fn format_core_hours(core_ns: u64) -> String {
    let hours = core_ns as f64 / 3.6e12;
    match hours {
        hours if hours >= 100.0 => format!("{hours:.0}"),
        hours if hours >= 1.0 => format!("{hours:.2}"),
        hours => format!("{hours:.5}"),
    }
}

fn slowest_line(subtasks: &JobSubtasks, slowest: &SlowestSubtask, host: &dyn Fn(u32) -> String) -> String {
    let name = subtasks.label(slowest.subtask);
    let name = name.map(|name| format!(" {name}")).unwrap_or_default();
    let ratio = |per_mille: u64| format!("{}.{:02}", per_mille / 1000, per_mille / 10 % 100);
    let own = slowest.expected_ns.map(|ns| {
        let per_mille = (u128::from(slowest.ran_ns) * 1000).checked_div(u128::from(ns)).unwrap_or(0);
        ratio(u64::try_from(per_mille).unwrap_or(u64::MAX))
    });
    let why = match (slowest.cause, own, slowest.core_per_mille) {
        (SlownessCause::Cells, Some(own), _) => {
            format!("{own} times the usual time for its cells: as it should be")
        }
        (SlownessCause::Core, Some(own), Some(core)) => format!(
            "{own} times the usual time for its cells: its core was slow (others on that core: {} times)",
            ratio(core)
        ),
        (SlownessCause::Subtask, Some(own), Some(core)) => format!(
            "{own} times the usual time for its cells: the subtask is slow, not its core (others on that \
             core: {} times)",
            ratio(core)
        ),
        (SlownessCause::Alone, Some(own), _) => {
            format!(
                "{own} times the usual time for its cells: cause unknown, no other subtask ran on its \
                     core"
            )
        }
        _ => "too few other subtasks to tell why".to_owned(),
    };
    let place = match slowest.place {
        AttemptLocation::Cpu { node: 0, cpu } => format!("CPU {cpu}"),
        AttemptLocation::Cpu { node, cpu } => format!("CPU {cpu} of {}", host(node)),
        AttemptLocation::Rank(rank) => format!("rank {rank}"),
    };
    format!(
        "slowest: subtask {}{name}, {} on {place}: {why}",
        slowest.subtask,
        format_precise_duration(slowest.ran_ns)
    )
}

#[must_use]
pub(crate) fn report_event<'a>(
    subtasks: &JobSubtasks,
    report: &'a JobRunReport,
    usage: Option<&'a MeasuredRun>,
) -> JsonEvent<'a> {
    JsonEvent::Report {
        usage,
        state: report.progress.state.word(),
        host: &report.host,
        runs: report.runs,
        subtasks_total: report.subtasks_total,
        done: report.done,
        wall_ns: report.wall_ns,
        predicted_ns: report.predicted_ns,
        balance: report.balance,
        balance_time: report.balance_time,
        efficiency: report.efficiency,
        cores: report.cores,
        usable: report.usable,
        core_ns: report.core_ns,
        core_hours: report.core_ns as f64 / 3.6e12,
        lost_ns: report.lost_ns,
        attempts_lost: report.attempts_lost,
        unmeasured: report.unmeasured,
        restarts: report.restarts,
        rebalances: report.rebalances,
        resized: Some(report.resized).filter(|resized| *resized != RequestResizeSummary::default()),
        slowest: report.slowest.map(|slowest| SlowestSubtaskJson {
            subtask: slowest.subtask.0,
            name: subtasks.get(slowest.subtask).map(|subtask| subtask.display_name(slowest.subtask)),
            ran_ns: slowest.ran_ns,
            expected_ns: slowest.expected_ns,
            core_ratio: slowest.core_per_mille.map(|per_mille| per_mille as f64 / 1000.0),
            why: slowest.cause.word(),
        }),
    }
}

/// A job's report in both forms.
pub(crate) struct FormattedReport {
    pub lines: Vec<String>,
    pub json_line: Vec<u8>,
}

impl FormattedReport {
    /// The report of a run of dcrun. `node_name` names a cluster's node.
    #[must_use]
    pub(crate) fn of_run(
        record: &JobRecord,
        report: &JobRunReport,
        usage: Option<&MeasuredRun>,
        node_name: &dyn Fn(u32) -> String,
    ) -> Self {
        let mut lines = vec![job_status_line(&report.progress)];
        lines.extend(failure_lines(&record.subtasks, report));
        if super::failure::is_plain_job(record) {
            lines.extend(plain_report_lines(&record.subtasks, report));
        } else {
            lines.extend(report_lines(&record.subtasks, report, node_name));
        }
        lines.extend(balancing_advice(record, report));
        lines.extend(usage.iter().flat_map(|it| it.lines()));
        Self {
            lines,
            json_line: events::encode_json_line(&report_event(&record.subtasks, report, usage), None),
        }
    }

    /// Adds the description: before the advice, which stays the last line, and as the field `job` of the event.
    pub(crate) fn with_description(mut self, description: &JobDescription) -> Self {
        let advice = self.lines.pop_if(|line| line.starts_with(ADVICE_PREFIX));
        self.lines.extend(description.lines());
        self.lines.extend(advice);
        // A saved event exists only as JSON text, so the field is appended to that text.
        if let Some(fields) = self.json_line.strip_suffix(b"}\n") {
            self.json_line = [fields, format!(",\"job\":{}}}\n", description.to_json()).as_bytes()].concat();
        }
        self
    }
}

impl From<SavedReport> for FormattedReport {
    fn from(SavedReport { lines, json_line, .. }: SavedReport) -> Self {
        Self { lines, json_line: json_line.into_bytes() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Subtask, SubtaskId};

    fn report() -> JobRunReport {
        JobRunReport {
            failures: Default::default(),
            progress: JobRunProgress { state: JobRunState::Done, done: 64, failed: 0, total: 64 },
            runs: 1,
            host: "n1".to_owned(),
            subtasks_total: 64,
            done: 64,
            restarts: 0,
            attempts_lost: 0,
            unmeasured: 0,
            wall_ns: 12_300_000_000,
            predicted_ns: Some(12_000_000_000),
            balance: 1.0071,
            balance_time: Some(1.031),
            cores: 48,
            usable: 48,
            efficiency: 0.9712,
            core_ns: 573_000_000_000,
            lost_ns: 0,
            rebalances: 0,
            has_mpi_time: false,
            imbalance_ns: 0,
            resized: RequestResizeSummary::default(),
            slowest: None,
        }
    }

    fn name(node: u32) -> String {
        format!("n{node}")
    }

    #[test]
    fn status_line_describes_each_job_state() {
        let said =
            |state, done, failed| job_status_line(&JobRunProgress { state, done, failed, total: 1200 });
        assert_eq!(said(JobRunState::Running, 43, 0), "running, 43 of 1,200 subtasks done");
        assert_eq!(said(JobRunState::Done, 1200, 0), "done, 1,200 subtasks");
        assert_eq!(said(JobRunState::Interrupted, 43, 0), "interrupted at 43 of 1,200 subtasks");
        assert_eq!(said(JobRunState::Failed, 43, 2), "failed: 2 of 1,200 subtasks; 43 done");
        assert_eq!(said(JobRunState::Failed, 1200, 0), "failed with 1,200 of 1,200 subtasks done");
    }

    #[test]
    fn report_has_at_most_three_lines() {
        let mut named = Subtask::unnamed(9, 1);
        named.name = Some("tile".into());
        let subtasks = JobSubtasks::from_list([named]).unwrap();
        let mut report = report();
        assert_eq!(
            report_lines(&subtasks, &report, &name),
            [
                "took 12.300 s, predicted 12.000 s (+2 %); balance 1.007 in cells, 1.031 in time; efficiency 97.1 % of 48 cores",
                "0.15917 core-hours, nothing lost",
            ]
        );
        report = JobRunReport {
            runs: 2,
            predicted_ns: None,
            usable: 1,
            restarts: 1,
            attempts_lost: 2,
            unmeasured: 1,
            lost_ns: 3_000_000_000,
            slowest: Some(SlowestSubtask {
                subtask: SubtaskId(0),
                ran_ns: 4_000_000_000,
                expected_ns: Some(2_000_000_000),
                place: AttemptLocation::Cpu { node: 0, cpu: 3 },
                core_per_mille: Some(1900),
                cause: SlownessCause::Core,
            }),
            ..report
        };
        assert_eq!(
            report_lines(&subtasks, &report, &name),
            [
                "took 12.300 s in 2 runs, nothing was predicted; balance 1.007 in cells, 1.031 in time; efficiency 97.1 % of 1 core (of 48)",
                "0.15917 core-hours; work lost: 3.000 s of 2 attempts (1 restart), 1 of them not measured",
                "slowest: subtask 0 tile, 4.000 s on CPU 3: 2.00 times the usual time for its cells: its core was slow (others on that core: 1.90 times)",
            ]
        );
        let cause =
            |cause| slowest_line(&subtasks, &SlowestSubtask { cause, ..report.slowest.unwrap() }, &name);
        assert!(
            cause(SlownessCause::Subtask)
                .ends_with("the subtask is slow, not its core (others on that core: 1.90 times)")
        );
        assert!(cause(SlownessCause::Alone).ends_with(": cause unknown, no other subtask ran on its core"));
        assert!(cause(SlownessCause::Cells).ends_with("as it should be"));
        assert!(cause(SlownessCause::Unknown).ends_with("too few other subtasks to tell why"));
    }
}
