//! `[alarms]`: checks the conditions, journals each change of an alarm, and runs the site's command once the change
//! is durable. The core's `alarm` decides.

mod findings;
pub mod records;

use super::requests::dispatch::sanitize_line;
use super::services::site_command;
use super::services::site_command::{BackgroundTaskQueue, SiteCommand};
use super::settings::duration_ns;
use super::{Daemon, DaemonError, clock};
use dc_model::Tick;
use dc_model::cluster::query::alarms::AlarmRow;
use dc_model::cluster::query::members::HeadHostStatus;
use dc_model::syntax::escape::escape_controls;
use dc_model::syntax::hostlist;
use dc_sys::files::BackgroundSampler;
use dcsched_core::alarm::{Alarm, AlarmCondition, AlarmHoldTimers, AlarmPhase};
use records::{ALARM_RECORD_TYPE, BACKUP_TIMES_RECORD_TYPE, BackupTimes};
use std::cell::OnceCell;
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
    pub runner: BackgroundTaskQueue,
    host_sampler: OnceCell<BackgroundSampler<HeadHostStatus>>,
    /// This leader's takeover has raised its alarm, or needs none.
    is_takeover_handled: bool,
}

/// Builds the invocation of the site's alarm command, and a one-line summary, for alarms of the same condition and
/// phase.
fn alarm_command(command: &str, cluster: &str, alarms: &[Alarm]) -> Option<(String, SiteCommand)> {
    let first = alarms.first()?;
    let (event, condition) =
        (if first.phase == AlarmPhase::Ending { "end" } else { "begin" }, first.condition.name());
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

impl AlarmMonitor {
    pub fn new(settings: &super::DaemonSettings) -> Self {
        // Measured from the start, so that the first scrape has values.
        let host_sampler = settings
            .metrics
            .as_ref()
            .map(|_| crate::host_status::start_host_sampler(&settings.state, &settings.accounting_db).into());
        Self {
            host_sampler: host_sampler.unwrap_or_default(),
            is_takeover_handled: settings.alarms.is_none(),
            ..Self::default()
        }
    }

    /// Makes the next check of the alarm conditions due at once, since a reload may have changed the hold time.
    pub fn schedule_immediate_check(&mut self) {
        self.check_due = 0;
    }
}

impl Daemon {
    pub(super) fn next_alarm_check_due(&self) -> Option<Tick> {
        let poll = (!self.alarms.being_reported.is_empty())
            .then(|| clock::now() + duration_ns(site_command::COMMAND_POLL_INTERVAL));
        poll.or(self.settings.alarms.as_ref().map(|_| self.alarms.check_due))
    }

    pub(super) fn serve_alarms(&mut self) -> Result<(), DaemonError> {
        if !self.alarms.being_reported.is_empty() && self.alarms.runner.is_idle() {
            for alarm in std::mem::take(&mut self.alarms.being_reported) {
                self.journal_alarm(&alarm.after_report(clock::unix_ms() / 1000))?;
            }
        }
        let Some(limits) = &self.settings.alarms else { return Ok(()) };
        if self.alarms.check_due <= clock::now() {
            self.check_alarms(&limits.clone())?;
        }
        if self.alarms.may_have_unreported
            && self.alarms.being_reported.is_empty()
            && self.journal.is_durable(self.alarms.mark)
        {
            self.report_alarms();
        }
        Ok(())
    }

    fn journal_alarm(&mut self, alarm: &Alarm) -> Result<(), DaemonError> {
        self.append_aux_record(records::encode_alarm_record(ALARM_RECORD_TYPE, alarm))?;
        self.alarms.mark = self.journal.last_appended_record();
        Ok(())
    }

    fn check_alarms(&mut self, limits: &dc_config::AlarmSettings) -> Result<(), DaemonError> {
        let (now, now_s, hold_ns) = (clock::now(), clock::unix_ms() / 1000, duration_ns(limits.hold));
        self.alarms.check_due = now
            + (hold_ns / CHECKS_PER_HOLD_TIME)
                .clamp(ALARM_CHECK_INTERVAL_NS_MIN, ALARM_CHECK_INTERVAL_NS_MAX);
        let members = self.failover_members();
        let leader = members.iter().find(|member| member.is_leader);
        // A new leader has not read the members' reports yet.
        if self.leadership.is_some() && leader.is_none() {
            self.alarms.check_due = now + ALARM_CHECK_INTERVAL_NS_MIN;
            return Ok(());
        }
        let recorded = self.aux_state.alarms.backup;
        let watched_s = if recorded.watched_s > 0 { recorded.watched_s } else { now_s };
        let backup = BackupTimes { taken_s: self.last_backup_s(), watched_s };
        if backup != recorded {
            self.append_aux_record(records::encode_alarm_record(BACKUP_TIMES_RECORD_TYPE, &backup))?;
        }
        let findings = self.evaluate_alarm_conditions(limits, &members);
        for alarm in self.alarms.timers.process_findings(
            (now, now_s),
            hold_ns,
            &self.aux_state.alarms.alarms,
            &findings,
        ) {
            self.journal_alarm(&Alarm { text: sanitize_line(&escape_controls(&alarm.text)), ..alarm })?;
        }
        let phase = leader
            .map(|it| self.aux_state.alarms.alarms.phase(&(AlarmCondition::NewLeader, it.name.clone())));
        self.alarms.is_takeover_handled |= matches!(phase, Some(AlarmPhase::Beginning | AlarmPhase::On));
        self.alarms.may_have_unreported = true;
        Ok(())
    }

    fn report_alarms(&mut self) {
        let Some(limits) = &self.settings.alarms else { return };
        let alarms = self.aux_state.alarms.alarms.next_alarms_to_report();
        let Some((summary, call)) = alarm_command(&limits.command, &self.settings.name, &alarms) else {
            self.alarms.may_have_unreported = false;
            return;
        };
        match alarms.first().filter(|alarm| alarm.phase == AlarmPhase::Beginning) {
            Some(alarm) => warn!("alarm of {summary}: {}", alarm.text),
            None => info!("alarm of {summary}"),
        }
        self.alarms.runner.push(format!("the alarm command failed for {summary}"), move || call.run());
        self.alarms.being_reported = alarms;
    }

    /// Lists the active alarms, or returns why they cannot be listed.
    pub(super) fn alarm_rows(&self) -> Result<Vec<AlarmRow>, String> {
        self.settings
            .alarms
            .as_ref()
            .ok_or("alarms are off: set command in [alarms] of dc.toml; see dc-alarms(7)")?;
        let row = |alarm: &Alarm| AlarmRow {
            condition: alarm.condition.name().to_owned(),
            subject: alarm.subject.clone(),
            since_ms: alarm.began_s.saturating_mul(1000),
            text: alarm.text.clone(),
            is_reported: alarm.phase == AlarmPhase::On,
        };
        let active = self.aux_state.alarms.alarms.iter().filter(|alarm| alarm.phase != AlarmPhase::Ending);
        let rows: Vec<_> = active.map(row).collect();
        let bytes: usize = rows.iter().map(|row| row.subject.len() + row.text.len() + 40).sum();
        if bytes > ALARM_LIST_BYTES_MAX {
            return Err(format!("{} alarms are too many for a list: see dcinfo", rows.len()));
        }
        Ok(rows)
    }
}
