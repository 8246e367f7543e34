//! `[[provider]]`: where the scheduler gets nodes on demand.

use crate::choices::KeywordValue;
use crate::command_provider::{CommandProviderSettings, CommandProviders};
use crate::error::quote_for_message;
use crate::kinds::{ValueKind, expect_string, toml_string, wrong_type_error};
use crate::reader::ConfigReader;
use crate::{EffectiveSetting, SchedulerSettings, ServiceEndpoint, SocketUsers, keys};
use std::path::Path;
use std::time::Duration;
use toml::de::DeValue;

/// Limit on the number of Slurm providers, so that the nodes of all providers fit into one list.
const PROVIDERS_MAX: usize = 8;

/// A `[[provider]]` table of the kind "slurm"; see dc.toml(5).
#[derive(Clone, PartialEq, Debug)]
pub struct ProviderSettings {
    pub name: String,
    pub cores: u32,
    pub memory_bytes: u64,
    pub time: Duration,
    pub options: Vec<String>,
    pub nodes_per_job: u32,
    pub nodes_max: u32,
    pub pending_max: u32,
    pub wait: Duration,
    pub idle: Duration,
    pub poll: Duration,
    pub(crate) entries: Vec<EffectiveSetting>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProviderKind {
    Slurm,
    Command,
}

impl KeywordValue for ProviderKind {
    const ALL: &'static [(&'static str, Self)] = &[("slurm", Self::Slurm), ("command", Self::Command)];
}

/// Value kind of dc.toml: a list of long options for a provider's submit command, each one argument. Any other word
/// would be taken for the batch script.
#[derive(Clone, Copy, Debug)]
pub struct LongOptionsKind;

impl ValueKind for LongOptionsKind {
    type Value = Vec<String>;

    fn describe_accepted_values(&self) -> String {
        "a list of options such as \"--partition=short\"".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<Vec<String>, String> {
        let DeValue::Array(list) = value else { return Err(wrong_type_error(self, value)) };
        let options = list.iter().map(|item| match expect_string(self, item.get_ref())? {
            option if option.len() > 2 && option.starts_with("--") => Ok(option.to_owned()),
            other => {
                Err(format!("{} is not a long option: write \"--name=value\"", quote_for_message(other)))
            }
        });
        options.collect()
    }

    fn format(&self, value: &Vec<String>) -> String {
        format!("[{}]", value.iter().map(|option| toml_string(option)).collect::<Vec<_>>().join(", "))
    }
}

pub(crate) fn read_provider_tables(
    reader: &mut ConfigReader<'_>,
    scheduler: &SchedulerSettings,
) -> (Vec<ProviderSettings>, Vec<CommandProviderSettings>) {
    let (mut providers, mut commands) = (Vec::new(), CommandProviders::default());
    for (at, table) in reader.take_table_list("provider") {
        let first_entry = reader.entries.len();
        let mut section = reader.list_section("provider", at, table);
        if section.value(&keys::PROVIDER_KIND) == ProviderKind::Command {
            let read = commands.read_table(&mut section);
            section.finish();
            let entries = reader.entries.split_off(first_entry);
            match read {
                Ok(provider) => commands.all.push(CommandProviderSettings { entries, ..provider }),
                Err(what) => reader.add_problem(at, what),
            }
            continue;
        }
        if providers.len() > PROVIDERS_MAX {
            break;
        }
        let provider = ProviderSettings {
            name: section.value_or(&keys::PROVIDER_NAME, "slurm".to_owned()),
            cores: section.value(&keys::PROVIDER_CORES) as u32,
            memory_bytes: section.value(&keys::PROVIDER_MEMORY),
            time: Duration::from_millis(section.value(&keys::PROVIDER_TIME)),
            options: section.value(&keys::PROVIDER_OPTIONS),
            nodes_per_job: section.value(&keys::PROVIDER_NODES_PER_JOB) as u32,
            nodes_max: section.value(&keys::PROVIDER_NODES_MAX) as u32,
            pending_max: section.value(&keys::PROVIDER_PENDING_MAX) as u32,
            wait: Duration::from_millis(section.value(&keys::PROVIDER_WAIT_TIME)),
            idle: Duration::from_millis(section.value(&keys::PROVIDER_IDLE_TIME)),
            poll: Duration::from_millis(section.value(&keys::PROVIDER_POLL_INTERVAL)),
            entries: Vec::new(),
        };
        section.finish();
        if let Err(what) = check_provider(&provider.name, &providers, scheduler) {
            reader.add_problem(at, what);
        }
        providers.push(ProviderSettings { entries: reader.entries.split_off(first_entry), ..provider });
    }
    (providers, commands.all)
}

fn check_provider(
    name: &str,
    before: &[ProviderSettings],
    scheduler: &SchedulerSettings,
) -> Result<(), String> {
    Err(if before.len() == PROVIDERS_MAX {
        format!("there are more than {PROVIDERS_MAX} providers")
    } else if before.iter().any(|other| other.name == name) {
        format!("there is a provider {name} already: give this one another `name`")
    } else if scheduler.users != SocketUsers::Own {
        "a provider's nodes run all jobs as the scheduler's user: it needs users = \"own\" in [scheduler]"
            .to_owned()
    } else if scheduler.listen.is_none()
        || !scheduler.addresses.iter().all(|it| matches!(it, ServiceEndpoint::Tcp(at) if at.port > 0))
    {
        "a provider's nodes must reach the scheduler: set `listen = \"HOST:PORT\"` in [scheduler]".to_owned()
    } else {
        return Ok(());
    })
}
