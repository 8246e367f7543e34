//! The `[alarms]` and `[backup]` tables: when the operator is alerted, and where backups go.

use crate::keys;
use crate::kinds::{ValueKind, expect_string, invalid_value_error, toml_string};
use crate::reader::ConfigReader;
use std::path::Path;
use std::time::Duration;
use toml::de::DeValue;

/// The `[alarms]` table; see dc.toml(5).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlarmSettings {
    pub command: String,
    pub hold: Duration,
    pub disk_percent: u64,
    pub standby_lag: Duration,
    /// The backup age that raises an alarm; zero turns it off.
    pub backup_age: Duration,
    /// How long a job may wait while cores are idle before an alarm is raised; zero turns it off.
    pub idle_wait: Duration,
}

/// Where `dcsched backup --send` sends the archive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupDestination {
    Ssh { host: String, dir: String },
    Command(String),
}

#[derive(Clone, Copy, Debug)]
pub struct ShellCommandKind;

impl ValueKind for ShellCommandKind {
    type Value = Option<String>;

    fn describe_accepted_values(&self) -> String {
        "a command line for /bin/sh".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<Option<String>, String> {
        let line = expect_string(self, value)?;
        if line.trim().is_empty() {
            Err("the command is empty".to_owned())
        } else {
            Ok(Some(line.to_owned()))
        }
    }

    fn format(&self, value: &Option<String>) -> String {
        value.as_deref().map_or_else(String::new, toml_string)
    }
}

/// Value kind of dc.toml: `HOST:DIRECTORY`, a directory on a host that is reached by ssh.
#[derive(Clone, Copy, Debug)]
pub struct RemoteDirKind;

impl ValueKind for RemoteDirKind {
    type Value = Option<(String, String)>;

    fn describe_accepted_values(&self) -> String {
        "\"HOST:DIRECTORY\" or \"USER@HOST:DIRECTORY\"".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<Self::Value, String> {
        let found = expect_string(self, value)?;
        let is_host = |host: &str| {
            host.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
                && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c))
        };
        match found.split_once(':') {
            Some((_, dir)) if dir.starts_with('~') => {
                Err("`~` is not expanded: a relative directory is below the home directory".to_owned())
            }
            Some((host, dir)) if is_host(host) && !dir.is_empty() && !dir.starts_with("//") => {
                Ok(Some((host.to_owned(), dir.to_owned())))
            }
            _ => Err(invalid_value_error(self, found)),
        }
    }

    fn format(&self, value: &Self::Value) -> String {
        value.as_ref().map_or_else(String::new, |(host, dir)| toml_string(&format!("{host}:{dir}")))
    }
}

/// Reads `[alarms]`; `None` if it has no command.
pub(crate) fn read_alarms_table(reader: &mut ConfigReader<'_>) -> Option<AlarmSettings> {
    let mut section = reader.section("alarms");
    let command = section.value(&keys::ALARM_COMMAND);
    let alarms = AlarmSettings {
        command: String::new(),
        hold: Duration::from_millis(section.value(&keys::ALARM_HOLD_TIME)),
        disk_percent: section.value(&keys::ALARM_DISK_PERCENT),
        standby_lag: Duration::from_millis(section.value(&keys::ALARM_STANDBY_LAG)),
        backup_age: Duration::from_millis(section.value(&keys::ALARM_BACKUP_AGE)),
        idle_wait: Duration::from_millis(section.value(&keys::ALARM_IDLE_WAIT)),
    };
    section.finish();
    command.map(|command| AlarmSettings { command, ..alarms })
}

pub(crate) fn read_backup_destination(reader: &mut ConfigReader<'_>) -> Option<BackupDestination> {
    let mut section = reader.section("backup");
    let ssh = section.value(&keys::BACKUP_SSH).map(|(host, dir)| BackupDestination::Ssh { host, dir });
    let command = section.value(&keys::BACKUP_COMMAND).map(BackupDestination::Command);
    if ssh.is_some() && command.is_some() {
        section.add_problem(section.last_offset(), "[backup] has both ssh and command: keep one".to_owned());
    }
    section.finish();
    ssh.or(command)
}
