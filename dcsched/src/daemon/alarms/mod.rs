//! `[alarms]`: checks the conditions, journals each change of an alarm, and runs the site's command once the change
//! is durable. The core's `alarm` decides.

mod findings;
pub mod notes;

use super::clients::one_line;
use super::settings::ns;
use super::site_command::{self, Call, Runner};
use super::{Daemon, Failed, clock};
use dc_model::cluster::alarms::AlarmRow;
use dc_model::cluster::members::HostFacts;
use dc_model::shown::plain;
use dc_model::{Tick, hostlist};
use dc_sys::files::Sampler;
use dcsched_core::alarm::{Alarm, Condition, Phase, Timers};
use notes::{ALARM, BACKUP, Backup};
use std::cell::OnceCell;
use tracing::{info, warn};

const CHECKS_IN_HOLD: u64 = 12;
const CHECK_NS_MIN: u64 = 50_000_000;
const CHECK_NS_MAX: u64 = 5_000_000_000;
/// A summary with a longer list of subjects gives their number instead.
const LIST_BYTES_MAX: usize = 200;
/// Limit on the size of the alarm list, so that it fits into one message.
const ANSWER_BYTES_MAX: usize = 14 << 20;

#[derive(Default, Debug)]
pub struct Watch {
    timers: Timers,
    check_due: Tick,
    /// The journal's mark of the last change.
    mark: u64,
    /// A change may be unreported.
    may_owe: bool,
    /// The alarms that the running command reports.
    running: Vec<Alarm>,
    pub runner: Runner,
    own_host: OnceCell<Sampler<HostFacts>>,
    /// This leader's takeover has raised its alarm, or needs none.
    is_takeover_noted: bool,
}

/// Builds one run of the alarm command, with its summary, for alarms of the same condition and phase.
fn call(command: &str, cluster: &str, alarms: &[Alarm]) -> Option<(String, Call)> {
    let first = alarms.first()?;
    let (event, condition) =
        (if first.phase == Phase::Ending { "end" } else { "begin" }, first.condition.word());
    let subjects: Vec<&str> = alarms.iter().map(|alarm| alarm.subject.as_str()).collect();
    let list = Some(hostlist::compress(&subjects)).filter(|list| list.len() <= LIST_BYTES_MAX);
    let list = list.unwrap_or_else(|| format!("{} and {} more", first.subject, subjects.len() - 1));
    let summary = format!("{cluster}: {condition} {event}s: {list}");
    let line = |alarm: &Alarm| {
        let began = jiff::Timestamp::from_second(alarm.began_s.cast_signed()).unwrap_or_default();
        format!("{} {began} {}\n", alarm.subject, alarm.text)
    };
    let call = Call {
        words: ["/bin/sh", "-c", command].map(Into::into).into(),
        env: vec![
            ("DC_ALARM_EVENT", event.to_owned()),
            ("DC_ALARM_CONDITION", condition.to_owned()),
            ("DC_ALARM_SUBJECTS", subjects.join(" ")),
            ("DC_ALARM_SUMMARY", summary.clone()),
        ],
        input: alarms.iter().map(line).collect(),
    };
    Some((summary, call))
}

impl Watch {
    pub fn new(settings: &super::Settings) -> Self {
        // Measured from the start, so that the first scrape has values.
        let own_host = settings
            .metrics
            .as_ref()
            .map(|_| crate::own_host::watch(&settings.state, &settings.books).into());
        Self {
            own_host: own_host.unwrap_or_default(),
            is_takeover_noted: settings.alarms.is_none(),
            ..Self::default()
        }
    }

    /// Makes the next check due at once, since a reload may have changed the hold time.
    pub fn check_soon(&mut self) {
        self.check_due = 0;
    }
}

impl Daemon {
    pub(super) fn alarms_due(&self) -> Option<Tick> {
        let poll = (!self.alarms.running.is_empty()).then(|| clock::now() + ns(site_command::POLL));
        poll.or(self.settings.alarms.as_ref().map(|_| self.alarms.check_due))
    }

    pub(super) fn serve_alarms(&mut self) -> Result<(), Failed> {
        if !self.alarms.running.is_empty() && self.alarms.runner.is_idle() {
            for alarm in std::mem::take(&mut self.alarms.running) {
                self.change_alarm(&alarm.reported(clock::unix_ms() / 1000))?;
            }
        }
        let Some(limits) = &self.settings.alarms else { return Ok(()) };
        if self.alarms.check_due <= clock::now() {
            self.check_alarms(&limits.clone())?;
        }
        if self.alarms.may_owe && self.alarms.running.is_empty() && self.journal.is_durable(self.alarms.mark)
        {
            self.report_alarms();
        }
        Ok(())
    }

    fn change_alarm(&mut self, alarm: &Alarm) -> Result<(), Failed> {
        self.note(notes::note(ALARM, alarm))?;
        self.alarms.mark = self.journal.mark();
        Ok(())
    }

    fn check_alarms(&mut self, limits: &dc_config::Alarms) -> Result<(), Failed> {
        let (now, now_s, hold_ns) = (clock::now(), clock::unix_ms() / 1000, ns(limits.hold));
        self.alarms.check_due = now + (hold_ns / CHECKS_IN_HOLD).clamp(CHECK_NS_MIN, CHECK_NS_MAX);
        let members = self.members();
        let leader = members.iter().find(|member| member.is_leader);
        // A new leader has not read the members' reports yet.
        if self.leading.is_some() && leader.is_none() {
            self.alarms.check_due = now + CHECK_NS_MIN;
            return Ok(());
        }
        let noted = self.noted.raised.backup;
        let watched_s = if noted.watched_s > 0 { noted.watched_s } else { now_s };
        let backup = Backup { taken_s: self.last_backup_s(), watched_s };
        if backup != noted {
            self.note(notes::note(BACKUP, &backup))?;
        }
        let findings = self.findings(limits, &members);
        for alarm in self.alarms.timers.check((now, now_s), hold_ns, &self.noted.raised.alarms, &findings) {
            self.change_alarm(&Alarm { text: one_line(&plain(&alarm.text)), ..alarm })?;
        }
        let phase = leader.map(|it| self.noted.raised.alarms.phase(&(Condition::NewLeader, it.name.clone())));
        self.alarms.is_takeover_noted |= matches!(phase, Some(Phase::Beginning | Phase::On));
        self.alarms.may_owe = true;
        Ok(())
    }

    fn report_alarms(&mut self) {
        let Some(limits) = &self.settings.alarms else { return };
        let alarms = self.noted.raised.alarms.next_report();
        let Some((summary, call)) = call(&limits.command, &self.settings.name, &alarms) else {
            self.alarms.may_owe = false;
            return;
        };
        match alarms.first().filter(|alarm| alarm.phase == Phase::Beginning) {
            Some(alarm) => warn!("alarm of {summary}: {}", alarm.text),
            None => info!("alarm of {summary}"),
        }
        self.alarms.runner.push(format!("the alarm command failed for {summary}"), move || call.run());
        self.alarms.running = alarms;
    }

    /// Lists the active alarms, or returns why they cannot be listed.
    pub(super) fn alarm_rows(&self) -> Result<Vec<AlarmRow>, String> {
        self.settings
            .alarms
            .as_ref()
            .ok_or("alarms are off: set command in [alarms] of dc.toml; see dc-alarms(7)")?;
        let row = |alarm: &Alarm| AlarmRow {
            condition: alarm.condition.word().to_owned(),
            subject: alarm.subject.clone(),
            since_ms: alarm.began_s.saturating_mul(1000),
            text: alarm.text.clone(),
            is_reported: alarm.phase == Phase::On,
        };
        let begun = self.noted.raised.alarms.iter().filter(|alarm| alarm.phase != Phase::Ending);
        let rows: Vec<_> = begun.map(row).collect();
        let bytes: usize = rows.iter().map(|row| row.subject.len() + row.text.len() + 40).sum();
        if bytes > ANSWER_BYTES_MAX {
            return Err(format!("{} alarms are too many for a list: see dcinfo", rows.len()));
        }
        Ok(rows)
    }
}
