//! Tells the watcher how its attempts have ended, and completes their reports once it has stored the last generation.

use super::{RestartFileWatch, RestartFileWatches};
use crate::control::socket::ControlSocket;
use crate::job::StarterJob;
use crate::restart_files::rules::progress::ProgramExit;
use crate::restart_files::rules::requests::asks_to_terminate;
use crate::restart_files::watcher::attempt_link::{RankEnd, ToWatcher};
use crate::restart_files::watcher::restart_test::TestStage;
use crate::restart_files::watcher::restore::BEGINS_AGAIN_NOTICE;
use crate::table::{AttemptEndReport, AttemptEntry, AttemptKey, AttemptTable};
use dc_model::job::{RestartFileOptions, SaveMethod};
use dc_model::wire::FileFootprint;
use dc_model::{LaunchStage, Outcome, exit};
use nix::libc::{SIGINT, SIGKILL, SIGTERM};

pub const DOUBTFUL_EXIT_NOTICE: &str = "the program has exited after a request to save";
const TIMED_OUT_NOTICE: &str = "the program has saved and exited before its time limit; `dcrun --resume JOB` goes on \
                                from there, and a script with --requeue does so by itself";

/// What a watcher is told of a rank's end, and whether the program may have exited because it was asked to save.
fn classify_end(
    watch: &mut RestartFileWatch,
    options: &RestartFileOptions,
    entry: &AttemptEntry,
    key: AttemptKey,
    report: AttemptEndReport,
) -> (RankEnd, bool) {
    if watch.has_killed_step {
        return (RankEnd::Killed, false);
    }
    let signal = report.outcome.signal();
    let is_stopped = report.stopped || entry.is_over_time_limit;
    // The signal has gone only to processes that catch it, and 128 plus its number is their usual status.
    let is_exit_by_request = matches!(report.outcome, Outcome::Exited(_))
        && signal.map(SaveMethod::Signal) == options.save_by
        && (!report.stopped || watch.deferred_stops.contains(&key));
    let is_killed = entry.was_killed || report.outcome == Outcome::OutOfMemory;
    let is_by_signal = signal.is_some() && !watch.has_ended_shells && !is_exit_by_request;
    let is_slow_stop = report.outcome.is_success() && watch.may_have_stopped_slowly(options);
    let is_on_request = (watch.may_exit_on_request(options) || is_slow_stop) && !is_killed && !is_by_signal;
    let is_by_stop_signal =
        is_stopped && !options.is_saved_by_exit && matches!(signal.map(i32::from), Some(SIGTERM | SIGINT));
    let is_clean = report.outcome.is_success() || signal.is_some() || entry.is_over_time_limit;
    let end = if is_killed || is_by_signal && !is_by_stop_signal {
        let is_from_outside =
            !is_stopped && matches!(signal.map(i32::from), Some(SIGKILL | SIGTERM | SIGINT));
        if is_from_outside || report.outcome == Outcome::OutOfMemory {
            RankEnd::Killed
        } else {
            RankEnd::Failed
        }
    } else if is_on_request || is_stopped {
        RankEnd::Exited(if is_clean { ProgramExit::Clean } else { ProgramExit::WithError })
    } else if report.outcome.is_success() {
        RankEnd::Finished
    } else if watch.ranks == 1 {
        RankEnd::Exited(ProgramExit::WithError)
    } else {
        // The other ranks are stopped only once this end is reported, so it cannot wait for theirs.
        RankEnd::Failed
    };
    (end, is_on_request)
}

impl RestartFileWatches {
    /// The last lines for the user about an attempt whose processes have ended, while a script's standard error is open.
    pub fn closing_lines(&mut self, key: AttemptKey, report: AttemptEndReport) -> Vec<String> {
        let Some(watch) = self.get_mut(key).filter(|watch| watch.is_leader) else { return Vec::new() };
        let mut lines = Vec::new();
        // An exit on request is followed by the save that decides the test.
        if !watch.is_awaiting_save()
            && let Some(text) = watch.test.notice_at_end(report.outcome, report.stopped)
        {
            watch.test = TestStage::Off;
            lines.push(format!("{}{text}", watch.subject));
        }
        if std::mem::take(&mut watch.begins_again) {
            lines.push(format!(
                "this run of the script did not go on from an earlier one: it {BEGINS_AGAIN_NOTICE}"
            ));
        }
        lines
    }

    /// Tells the watchers whose attempts have all ended that no output is under way.
    pub fn on_output_delivered(&self) {
        for watch in self.watches.values() {
            if watch.ends.len() >= watch.keys.len() {
                watch.send(ToWatcher::OutputDelivered);
            }
        }
    }

    /// Tells the watcher of an attempt's end. Returns whether the report has to wait for it; if not, completes the report.
    pub fn delays_report(
        &mut self,
        key: AttemptKey,
        job: &StarterJob,
        table: &mut AttemptTable,
        control: &mut ControlSocket,
    ) -> bool {
        let Some(options) = job.restart_file_options() else { return false };
        let Some(watch) = self.get_mut(key) else { return false };
        let Some(entry) = table.get_mut(key) else { return false };
        let Some(mut report) = entry.report else { return false };
        if !watch.ends.contains_key(&key) {
            let (end, is_on_request) = classify_end(watch, options, entry, key, report);
            watch.ends.insert(key, is_on_request);
            let is_failure = !matches!(end, RankEnd::Finished | RankEnd::Exited(ProgramExit::Clean));
            if is_failure && !is_on_request && !matches!(report.outcome, Outcome::Signalled(_)) {
                watch.send(ToWatcher::InnerFailure);
            }
            if entry.process.is_some() {
                watch.send(ToWatcher::Ended(end));
            }
        }
        if watch.watcher.is_some() {
            return true;
        }
        // An exit on request leaves work undone, whatever its status.
        let has_stopped = watch.ends[&key] && (watch.answered_at.is_some() || asks_to_terminate(options));
        let mut is_restarted = has_stopped && !entry.is_over_time_limit && !report.stopped;
        let mut explanation = None;
        // A script's next run would have a new time limit, which its owner has to ask for.
        if is_restarted && watch.is_near_time_limit && !options.may_begin_again {
            is_restarted = false;
            let seconds = i32::try_from(report.ran_ns / 1_000_000_000).unwrap_or(i32::MAX);
            report.outcome = Outcome::NotLaunched { stage: LaunchStage::Time, errno: seconds };
            explanation = Some(TIMED_OUT_NOTICE.to_owned());
        } else if !has_stopped
            && !report.stopped
            && report.outcome.is_success()
            && watch.is_leader
            && watch.may_have_stopped_unsaved(options)
        {
            report.outcome = Outcome::Exited(exit::DC_ERROR);
            let patterns = options.patterns.join(" and ").escape_debug().to_string();
            explanation = Some(format!(
                "{DOUBTFUL_EXIT_NOTICE}, and no restart file of {patterns} has appeared since: it does not count as \
                 finished; check --checkpoint-files and --save-by"
            ));
        }
        let is_tested = watch.test == TestStage::Killing && !report.outcome.is_success();
        report.stopped |= is_restarted || is_tested;
        if report.stopped && report.outcome.is_success() || is_tested {
            // Only the checkpoints of an unfinished attempt are looked up, and only SIGKILL would count as a failure.
            report.outcome = Outcome::Signalled(SIGTERM as u8);
        }
        entry.report = Some(report);
        if watch.has_restart_files {
            entry.footprint = Some(FileFootprint::UsesCheckpoints);
        }
        if !watch.is_leader || std::mem::replace(&mut watch.has_explained_end, true) {
            return false;
        }
        if let Some(text) = explanation {
            table.write_to_script_stderr(key, &text);
            control.send_notice(format!("{}{text}", watch.subject));
        } else if is_restarted {
            control.send_notice("the program has saved and exited on request: it is restarted");
        } else if !watch.has_restart_files && (report.stopped || report.outcome.signal().is_some()) {
            let patterns = options.patterns.join(" and ").escape_debug().to_string();
            control.send_notice(format!("no restart file of {patterns} has appeared"));
        }
        false
    }
}
