//! Decides when alarms are raised and cleared, and in which order they are reported. docs/design/alarm-states.md has the state
//! table.

use dc_model::Tick;
use dc_model::stored::StoredFormat;
use std::collections::BTreeMap;

/// The most alarms passed to one run of the alarm command.
pub const ALARMS_PER_REPORT_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AlarmCondition {
    NodeLost,
    NodeDrained,
    DiskFull,
    NewLeader,
    StandbyLags,
    BackupOld,
    IdleCores,
    ClockWrong,
}

impl AlarmCondition {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NodeLost => "node-lost",
            Self::NodeDrained => "node-drained",
            Self::DiskFull => "disk-full",
            Self::NewLeader => "new-leader",
            Self::StandbyLags => "standby-lags",
            Self::BackupOld => "backup-old",
            Self::IdleCores => "idle-cores",
            Self::ClockWrong => "clock-wrong",
        }
    }
}

/// Identifies an alarm by its condition and its subject, such as a node's name.
pub type AlarmKey = (AlarmCondition, String);

/// The result of a health check. A subject without a finding is healthy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HealthFinding {
    /// Unhealthy, with a message for the operator.
    Bad(String),
    /// Not measured, or between the thresholds: no alarm is raised or cleared.
    Unclear,
}

impl HealthFinding {
    /// Compares a value with two thresholds: it is bad from `bad_from` on, and good below `good_below`.
    pub fn from_thresholds(
        value: u64,
        good_below: u64,
        bad_from: u64,
        text: impl FnOnce() -> String,
    ) -> Option<Self> {
        if value >= bad_from {
            Some(Self::Bad(text()))
        } else {
            (value >= good_below).then_some(Self::Unclear)
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AlarmPhase {
    Off,
    /// Raised, but not yet reported by the alarm command.
    Beginning,
    On,
    /// Cleared, but not yet reported by the alarm command.
    Ending,
}

/// The durable state of one alarm. Each change is journalled as a whole new value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Alarm {
    pub condition: AlarmCondition,
    pub subject: String,
    pub phase: AlarmPhase,
    /// When the alarm was raised, and when its phase last changed, in seconds since 1970.
    pub began_s: u64,
    pub changed_s: u64,
    /// The message of the finding that raised the alarm.
    pub text: String,
}

dc_model::layouts! { StoredFormat;
    struct Alarm { condition, phase, began_s, changed_s, subject, text }
    enum AlarmPhase: u8, "phase of an alarm" { 0 => Off, 1 => Beginning, 2 => On, 3 => Ending }
    enum AlarmCondition: u8, "condition" {
        1 => NodeLost, 2 => NodeDrained, 3 => DiskFull, 4 => NewLeader, 5 => StandbyLags, 6 => BackupOld, 7 => IdleCores,
        8 => ClockWrong,
    }
}

impl Alarm {
    /// Returns the alarm's state after the alarm command has reported it.
    #[must_use]
    pub fn after_report(self, now_s: u64) -> Self {
        let phase = if self.phase == AlarmPhase::Beginning { AlarmPhase::On } else { AlarmPhase::Off };
        Self { phase, changed_s: now_s, ..self }
    }
}

/// The alarms that are not off.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ActiveAlarms(BTreeMap<AlarmKey, Alarm>);

impl ActiveAlarms {
    pub fn update(&mut self, alarm: Alarm) {
        let key = (alarm.condition, alarm.subject.clone());
        match alarm.phase {
            AlarmPhase::Off => self.0.remove(&key),
            _ => self.0.insert(key, alarm),
        };
    }

    #[must_use]
    pub fn phase(&self, key: &AlarmKey) -> AlarmPhase {
        self.0.get(key).map_or(AlarmPhase::Off, |alarm| alarm.phase)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Alarm> {
        self.0.values()
    }

    /// Returns the alarms for the next run of the alarm command: the one with the oldest unreported change, and all
    /// others with the same condition and phase.
    #[must_use]
    pub fn next_alarms_to_report(&self) -> Vec<Alarm> {
        let mut unreported: Vec<_> = self.iter().filter(|alarm| alarm.phase != AlarmPhase::On).collect();
        unreported.sort_by_key(|alarm| alarm.changed_s);
        let Some(first) = unreported.first().map(|alarm| (alarm.condition, alarm.phase)) else {
            return Vec::new();
        };
        unreported.retain(|alarm| (alarm.condition, alarm.phase) == first);
        unreported.into_iter().take(ALARMS_PER_REPORT_MAX).cloned().collect()
    }
}

/// For each alarm, the time since which health checks have contradicted its phase. Not durable: a new scheduler counts
/// from its start.
#[derive(Default, Debug)]
pub struct AlarmHoldTimers(BTreeMap<AlarmKey, Tick>);

impl AlarmHoldTimers {
    /// Raises and clears alarms from the findings of one health check. Returns the changed alarms, which the caller
    /// journals and passes to [`ActiveAlarms::update`].
    pub fn process_findings(
        &mut self,
        (now, now_s): (Tick, u64),
        hold_ns: u64,
        alarms: &ActiveAlarms,
        findings: &BTreeMap<AlarmKey, HealthFinding>,
    ) -> Vec<Alarm> {
        let (before, mut changes) = (std::mem::take(&mut self.0), Vec::new());
        let mut has_lasted = |key: &AlarmKey, ns: u64, may_change: bool| {
            let since = before.get(key).copied().unwrap_or(now);
            let is_due = may_change && now.saturating_sub(since) >= ns;
            self.0.extend((!is_due).then(|| (key.clone(), since)));
            is_due
        };
        for (key @ (condition, subject), finding) in findings {
            let (HealthFinding::Bad(text), phase @ (AlarmPhase::Off | AlarmPhase::Ending)) =
                (finding, alarms.phase(key))
            else {
                continue;
            };
            // A change of leader is momentary, so it has no hold time.
            let ns = if *condition == AlarmCondition::NewLeader { 0 } else { hold_ns };
            if has_lasted(key, ns, phase == AlarmPhase::Off) {
                let (condition, subject, text) = (*condition, subject.clone(), text.clone());
                let phase = AlarmPhase::Beginning;
                changes.push(Alarm { condition, subject, phase, began_s: now_s, changed_s: now_s, text });
            }
        }
        for (key, alarm) in &alarms.0 {
            if alarm.phase != AlarmPhase::Ending
                && !findings.contains_key(key)
                && has_lasted(key, hold_ns, alarm.phase == AlarmPhase::On)
            {
                changes.push(Alarm { phase: AlarmPhase::Ending, changed_s: now_s, ..alarm.clone() });
            }
        }
        changes
    }
}

#[cfg(test)]
#[path = "alarm_tests.rs"]
mod tests;
