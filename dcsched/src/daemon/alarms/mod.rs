//! `[alarms]`: checks the conditions, journals each change of an alarm, and runs the site's command once the change
//! is durable. The core's `alarm` decides.

pub mod findings;

use crate::daemon::error::DaemonError;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::journal::aux_state::alarms::{
    ALARM_RECORD_TYPE, BACKUP_TIMES_RECORD_TYPE, BackupTimes, DurableAlarmState, encode_alarm_record,
};
use crate::daemon::leadership::DaemonLeadership;
use crate::daemon::settings::{DaemonSettings, duration_ns};
use crate::daemon::site_command::{BackgroundTaskQueue, SiteCommand};
use crate::daemon::text::sanitize_line;
use crate::daemon::{clock, site_command};
use crate::host_status::start_host_sampler;
use dc_config::AlarmSettings;
use dc_model::Tick;
use dc_model::cluster::query::alarms::AlarmRow;
use dc_model::cluster::query::members::{FailoverMemberRow, HeadHostStatus};
use dc_model::syntax::escape::escape_controls;
use dc_model::syntax::hostlist;
use dc_sys::files::BackgroundSampler;
use dcsched_core::alarm::{Alarm, AlarmCondition, AlarmHoldTimers, AlarmKey, AlarmPhase, HealthFinding};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use tracing::{info, warn};

const CHECKS_PER_HOLD_TIME: u64 = 12;
const ALARM_CHECK_INTERVAL_NS_MIN: u64 = 50_000_000;
const ALARM_CHECK_INTERVAL_NS_MAX: u64 = 5_000_000_000;
/// Maximum length of the list of subjects in an alarm's summary. A longer list is replaced by its first subject and a
/// count.
const SUBJECT_LIST_BYTES_MAX: usize = 200;
/// Limit on the size of the alarm list, so that it fits into one message.
const ALARM_LIST_BYTES_MAX: usize = 14 << 20;

#[derive(Default, Debug)]
pub struct AlarmMonitor {
    timers: AlarmHoldTimers,
    check_due: Tick,
    /// The number of the journal record with the last change of an alarm.
    mark: u64,
    /// An alarm may have changed without the site's alarm command having run for it.
    may_have_unreported: bool,
    /// The alarms for which the site's alarm command is running now.
    being_reported: Vec<Alarm>,
    runner: BackgroundTaskQueue,
    host_sampler: OnceCell<BackgroundSampler<HeadHostStatus>>,
    /// This leader's takeover has raised its alarm, or needs none.
    is_takeover_handled: bool,
}

/// Builds the invocation of the site's alarm command, and a one-line summary, for alarms of the same condition and
/// phase.
fn alarm_command(command: &str, cluster: &str, alarms: &[Alarm]) -> Option<(String, SiteCommand)> {
    let first = alarms.first()?;
    let event = if first.phase == AlarmPhase::Ending { "end" } else { "begin" };
    let condition = first.condition.name();
    let subjects: Vec<&str> = alarms.iter().map(|alarm| alarm.subject.as_str()).collect();
    let list = Some(hostlist::compress(&subjects)).filter(|list| list.len() <= SUBJECT_LIST_BYTES_MAX);
    let list = list.unwrap_or_else(|| format!("{} and {} more", first.subject, subjects.len() - 1));
    let summary = format!("{cluster}: {condition} {event}s: {list}");
    let line = |alarm: &Alarm| {
        let started = jiff::Timestamp::from_second(alarm.began_s.cast_signed()).unwrap_or_default();
        format!("{} {started} {}\n", alarm.subject, alarm.text)
    };
    let alarm_command = SiteCommand {
        argv: ["/bin/sh", "-c", command].map(Into::into).into(),
        env: vec![
            ("DC_ALARM_EVENT", event.to_owned()),
            ("DC_ALARM_CONDITION", condition.to_owned()),
            ("DC_ALARM_SUBJECTS", subjects.join(" ")),
            ("DC_ALARM_SUMMARY", summary.clone()),
        ],
        input: alarms.iter().map(line).collect(),
    };
    Some((summary, alarm_command))
}

/// One check of the alarm conditions, with what all its steps must agree on.
pub struct AlarmCheck {
    now: Tick,
    now_s: u64,
    hold_ns: u64,
    members: Vec<FailoverMemberRow>,
    is_takeover_handled: bool,
}

impl AlarmCheck {
    /// Journals the times from which the age of the last backup follows, if they have changed.
    pub fn journal_backup_times(
        &self,
        journal: &mut SchedulerJournal,
        taken_s: u64,
    ) -> Result<(), DaemonError> {
        let recorded = journal.aux_state().alarms.backup;
        let watched_s = if recorded.watched_s > 0 { recorded.watched_s } else { self.now_s };
        let backup = BackupTimes { taken_s, watched_s };
        if backup != recorded {
            journal.append_aux_record(encode_alarm_record(BACKUP_TIMES_RECORD_TYPE, &backup))?;
        }
        Ok(())
    }
}

impl AlarmMonitor {
    pub fn new(settings: &DaemonSettings) -> Self {
        let monitor = Self { is_takeover_handled: settings.alarms.is_none(), ..Self::default() };
        if settings.metrics.is_some() {
            // The host is measured from the start, so that the first scrape has values.
            monitor.host_status(settings);
        }
        monitor
    }

    /// The latest measurement of this head. The first call starts the thread that measures.
    pub fn host_status(&self, settings: &DaemonSettings) -> HeadHostStatus {
        let sampler =
            self.host_sampler.get_or_init(|| start_host_sampler(&settings.state, &settings.accounting_db));
        sampler.latest().unwrap_or_default()
    }

    /// The number of failed runs of the site's alarm command.
    pub fn command_failures(&self) -> u64 {
        self.runner.failures()
    }

    /// Makes the next check of the alarm conditions due at once, since a reload may have changed the hold time.
    pub fn schedule_immediate_check(&mut self) {
        self.check_due = 0;
    }

    pub fn next_check_due(&self, settings: &DaemonSettings) -> Option<Tick> {
        if !self.being_reported.is_empty() {
            return Some(clock::now() + duration_ns(site_command::COMMAND_POLL_INTERVAL));
        }
        settings.alarms.as_ref().map(|_| self.check_due)
    }

    /// Journals that the site's command has run for the alarms that it was given, once it has ended.
    pub fn journal_finished_reports(&mut self, journal: &mut SchedulerJournal) -> Result<(), DaemonError> {
        if !self.being_reported.is_empty() && self.runner.is_idle() {
            for alarm in std::mem::take(&mut self.being_reported) {
                self.journal_alarm(journal, &alarm.after_report(clock::unix_ms() / 1000))?;
            }
        }
        Ok(())
    }

    fn journal_alarm(&mut self, journal: &mut SchedulerJournal, alarm: &Alarm) -> Result<(), DaemonError> {
        journal.append_aux_record(encode_alarm_record(ALARM_RECORD_TYPE, alarm))?;
        self.mark = journal.last_appended_record();
        Ok(())
    }

    /// Begins a check if one is due, and schedules the next.
    pub fn take_due_check(
        &mut self,
        limits: &AlarmSettings,
        leadership: Option<&DaemonLeadership>,
    ) -> Option<AlarmCheck> {
        let now = clock::now();
        if now < self.check_due {
            return None;
        }
        let members = leadership.map(DaemonLeadership::members).unwrap_or_default();
        // A new leader has not read the members' reports yet.
        if leadership.is_some() && !members.iter().any(|member| member.is_leader) {
            self.check_due = now + ALARM_CHECK_INTERVAL_NS_MIN;
            return None;
        }
        let hold_ns = duration_ns(limits.hold);
        self.check_due = now
            + (hold_ns / CHECKS_PER_HOLD_TIME)
                .clamp(ALARM_CHECK_INTERVAL_NS_MIN, ALARM_CHECK_INTERVAL_NS_MAX);
        let now_s = clock::unix_ms() / 1000;
        Some(AlarmCheck { now, now_s, hold_ns, members, is_takeover_handled: self.is_takeover_handled })
    }

    /// Journals the alarms that a check's findings begin, change or end.
    pub fn on_findings(
        &mut self,
        journal: &mut SchedulerJournal,
        check: &AlarmCheck,
        findings: &BTreeMap<AlarmKey, HealthFinding>,
    ) -> Result<(), DaemonError> {
        let active = &journal.aux_state().alarms.alarms;
        for alarm in self.timers.process_findings((check.now, check.now_s), check.hold_ns, active, findings) {
            self.journal_alarm(
                journal,
                &Alarm { text: sanitize_line(&escape_controls(&alarm.text)), ..alarm },
            )?;
        }
        if let Some(leader) = check.members.iter().find(|member| member.is_leader) {
            let phase =
                journal.aux_state().alarms.alarms.phase(&(AlarmCondition::NewLeader, leader.name.clone()));
            self.is_takeover_handled |= matches!(phase, AlarmPhase::Beginning | AlarmPhase::On);
        }
        self.may_have_unreported = true;
        Ok(())
    }

    /// Runs the site's command for the next changed alarms, once their records are durable and the last run has ended.
    pub fn report_durable_changes(
        &mut self,
        journal: &SchedulerJournal,
        limits: &AlarmSettings,
        cluster: &str,
    ) {
        if !self.may_have_unreported || !self.being_reported.is_empty() || !journal.is_durable(self.mark) {
            return;
        }
        let alarms = journal.aux_state().alarms.alarms.next_alarms_to_report();
        let Some((summary, call)) = alarm_command(&limits.command, cluster, &alarms) else {
            self.may_have_unreported = false;
            return;
        };
        match alarms.first() {
            Some(alarm) if alarm.phase == AlarmPhase::Beginning => {
                warn!("alarm of {summary}: {}", alarm.text)
            }
            _ => info!("alarm of {summary}"),
        }
        self.runner.push(format!("the alarm command failed for {summary}"), move || call.run());
        self.being_reported = alarms;
    }
}

/// Lists the active alarms, or returns why they cannot be listed.
pub fn alarm_rows(settings: &DaemonSettings, state: &DurableAlarmState) -> Result<Vec<AlarmRow>, String> {
    if settings.alarms.is_none() {
        return Err("alarms are off: set command in [alarms] of dc.toml; see dc-alarms(7)".to_owned());
    }
    let row = |alarm: &Alarm| AlarmRow {
        condition: alarm.condition.name().to_owned(),
        subject: alarm.subject.clone(),
        since_ms: alarm.began_s.saturating_mul(1000),
        text: alarm.text.clone(),
        is_reported: alarm.phase == AlarmPhase::On,
    };
    let active = state.alarms.iter().filter(|alarm| alarm.phase != AlarmPhase::Ending);
    let rows: Vec<_> = active.map(row).collect();
    let bytes: usize = rows.iter().map(|row| row.subject.len() + row.text.len() + 40).sum();
    if bytes > ALARM_LIST_BYTES_MAX {
        return Err(format!("{} alarms are too many for a list: see dcinfo", rows.len()));
    }
    Ok(rows)
}
