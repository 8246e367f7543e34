//! The `[failover]` table of dc.toml.

use crate::choices::KeywordValue;
use crate::config::{EffectiveSetting, SchedulerSettings, SiteConfig};
use crate::endpoint::{HostPort, ServiceEndpoint};
use crate::key::ConfigKey;
use crate::keys::{SECOND_MS, path_key, restart_key};
use crate::kinds::{
    DurationKind, KeywordKind, NameKind, PathKind, ValueKind, expect_string, invalid_value_error,
    toml_string, wrong_type_error,
};
use crate::reader::ConfigReader;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::time::Duration;
use toml::de::DeValue;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailoverSettings {
    /// The addresses of etcd's members; never empty.
    pub etcd: Vec<HostPort>,
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// This head's name in the fail-over group; `None` for the host's name.
    pub name: Option<String>,
    pub takeover: Duration,
    pub compact: CompactionPolicy,
}

/// When the leader discards etcd's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompactionPolicy {
    /// Only while etcd has no keys but dc's.
    Auto,
    Always,
    Never,
}

impl KeywordValue for CompactionPolicy {
    const ALL: &'static [(&'static str, Self)] =
        &[("auto", Self::Auto), ("always", Self::Always), ("never", Self::Never)];
}

/// Value kind of dc.toml: a list of addresses of etcd's members.
#[derive(Clone, Copy, Debug)]
pub struct EtcdEndpointsKind;

impl ValueKind for EtcdEndpointsKind {
    type Value = Vec<HostPort>;

    fn describe_accepted_values(&self) -> String {
        "a list of addresses such as \"head1:2379\"".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Vec<HostPort>, String> {
        let DeValue::Array(list) = value else { return Err(wrong_type_error(self, value)) };
        let one =
            |found: &str| match ServiceEndpoint::parse(found.strip_prefix("https://").unwrap_or(found), base)
            {
                Ok(ServiceEndpoint::Tcp(at)) => Ok(at),
                _ if found.starts_with("http://") => {
                    Err("etcd must use TLS: records hold users' environments".to_owned())
                }
                _ => Err(invalid_value_error(self, found)),
            };
        if list.is_empty() {
            return Err("the list is empty".to_owned());
        }
        list.iter().map(|item| one(expect_string(self, item.get_ref())?)).collect()
    }

    fn format(&self, value: &Vec<HostPort>) -> String {
        let all: Vec<_> = value.iter().map(|at| toml_string(&at.to_string())).collect();
        if all.is_empty() { String::new() } else { format!("[{}]", all.join(", ")) }
    }
}

const FAILOVER_TABLE: &str = "failover";
/// The tables of dc.toml that must be equal on all heads, because they decide what a leader does.
const SHARED_TABLES: [&str; 6] = ["cluster", "scheduler", "priority", "limits", "alarms", "backup"];
/// The keys in the tables shared by all heads that may still differ from host to host.
const HOST_SPECIFIC_KEYS: [&str; 8] =
    ["listen", "socket", "state", "key", "peers", "tokens", "books", "metrics"];

pub static FAILOVER_ETCD: ConfigKey<EtcdEndpointsKind> = ConfigKey {
    table: FAILOVER_TABLE,
    name: "etcd",
    kind: EtcdEndpointsKind,
    default_value: Vec::new(),
    derived_default: Some("none, and the table needs it"),
    is_reloadable: true,
};
pub static FAILOVER_CA: ConfigKey<PathKind> = path_key(FAILOVER_TABLE, "ca", "none, and the table needs it");
pub static FAILOVER_CERTIFICATE: ConfigKey<PathKind> =
    path_key(FAILOVER_TABLE, "certificate", "none, and the table needs it");
pub static FAILOVER_KEY: ConfigKey<PathKind> =
    path_key(FAILOVER_TABLE, "key", "none, and the table needs it");
pub static FAILOVER_NAME: ConfigKey<NameKind> = ConfigKey {
    table: FAILOVER_TABLE,
    name: "name",
    kind: NameKind::ANY,
    default_value: String::new(),
    derived_default: Some("the host's name"),
    is_reloadable: false,
};
pub static FAILOVER_TAKEOVER: ConfigKey<DurationKind> = restart_key(
    FAILOVER_TABLE,
    "takeover",
    DurationKind { min_ms: SECOND_MS, max_ms: 600 * SECOND_MS },
    3 * SECOND_MS,
);
pub static FAILOVER_COMPACT: ConfigKey<KeywordKind<CompactionPolicy>> =
    restart_key(FAILOVER_TABLE, "compact", KeywordKind(PhantomData), CompactionPolicy::Auto);

pub(crate) fn read_failover_table(
    reader: &mut ConfigReader<'_>,
    scheduler: &SchedulerSettings,
) -> Option<FailoverSettings> {
    if !reader.has_table(FAILOVER_TABLE) {
        return None;
    }
    let mut section = reader.section(FAILOVER_TABLE);
    let needed = [
        (section.has_key(&FAILOVER_ETCD), FAILOVER_ETCD.name),
        (section.has_key(&FAILOVER_CA), FAILOVER_CA.name),
        (section.has_key(&FAILOVER_CERTIFICATE), FAILOVER_CERTIFICATE.name),
        (section.has_key(&FAILOVER_KEY), FAILOVER_KEY.name),
    ];
    for (_, name) in needed.into_iter().filter(|(has, _)| !has) {
        section
            .add_problem(section.offset(), format!("[failover] needs the key `{name}`: see dc-failover(7)"));
    }
    if scheduler.listen.is_none() {
        let what = "[failover] needs `listen` in [scheduler], so that other hosts reach the leader";
        section.add_problem(section.offset(), what.to_owned());
    }
    let found = FailoverSettings {
        etcd: section.value(&FAILOVER_ETCD),
        ca: section.value(&FAILOVER_CA).unwrap_or_default(),
        certificate: section.value(&FAILOVER_CERTIFICATE).unwrap_or_default(),
        key: section.value(&FAILOVER_KEY).unwrap_or_default(),
        name: section.has_key(&FAILOVER_NAME).then(|| section.value(&FAILOVER_NAME)),
        takeover: Duration::from_millis(section.value(&FAILOVER_TAKEOVER)),
        compact: section.value(&FAILOVER_COMPACT),
    };
    section.finish();
    Some(found)
}

impl SiteConfig {
    /// Formats the settings that all heads of a fail-over group must have in common.
    #[must_use]
    pub fn shared_settings(&self) -> String {
        let is_shared = |entry: &&EffectiveSetting| {
            SHARED_TABLES.contains(&entry.key.table()) && !HOST_SPECIFIC_KEYS.contains(&entry.key.name())
        };
        let lists = self.policy.tables.iter().flat_map(|(_, entries)| entries);
        let providers = self.providers.iter().flat_map(|provider| &provider.entries);
        let entries = self.entries.iter().filter(is_shared).chain(lists).chain(providers);
        entries.map(|entry| format!("{entry:?}\n")).collect()
    }
}
