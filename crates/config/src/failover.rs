//! The `[failover]` table of dc.toml.

use crate::choices::Choice;
use crate::config::{Config, Entry, Scheduler};
use crate::key::Key;
use crate::keys::{S, fixed, path};
use crate::kinds::{File, Kind, NameOf, OneOf, Time, not, other_type, text, written};
use crate::place::{HostPort, Place};
use crate::reader::Reader;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::time::Duration;
use toml::de::DeValue;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failover {
    /// The addresses of etcd's members; never empty.
    pub etcd: Vec<HostPort>,
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// This member's name; `None` for the host's name.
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

impl Choice for CompactionPolicy {
    const ALL: &'static [(&'static str, Self)] =
        &[("auto", Self::Auto), ("always", Self::Always), ("never", Self::Never)];
}

/// The addresses of etcd's members.
#[derive(Clone, Copy, Debug)]
pub struct Endpoints;

impl Kind for Endpoints {
    type Value = Vec<HostPort>;

    fn says(&self) -> String {
        "a list of addresses such as \"head1:2379\"".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, base: &Path) -> Result<Vec<HostPort>, String> {
        let DeValue::Array(list) = value else { return Err(other_type(self, value)) };
        let one = |found: &str| match Place::parse(found.strip_prefix("https://").unwrap_or(found), base) {
            Ok(Place::Tcp(at)) => Ok(at),
            _ if found.starts_with("http://") => {
                Err("etcd must use TLS: records hold users' environments".to_owned())
            }
            _ => Err(not(self, found)),
        };
        if list.is_empty() {
            return Err("the list is empty".to_owned());
        }
        list.iter().map(|item| one(text(self, item.get_ref())?)).collect()
    }

    fn show(&self, value: &Vec<HostPort>) -> String {
        let all: Vec<_> = value.iter().map(|at| written(&at.to_string())).collect();
        if all.is_empty() { String::new() } else { format!("[{}]", all.join(", ")) }
    }
}

const TABLE: &str = "failover";
/// The tables whose settings decide what a leader does.
const SHARED_TABLES: [&str; 6] = ["cluster", "scheduler", "priority", "limits", "alarms", "backup"];
/// The keys of those tables that are specific to one host.
const KEYS_OF_HOST: [&str; 8] = ["listen", "socket", "state", "key", "peers", "tokens", "books", "metrics"];

pub static ETCD: Key<Endpoints> = Key {
    table: TABLE,
    name: "etcd",
    kind: Endpoints,
    initial: Vec::new(),
    follows: Some("none, and the table needs it"),
    is_live: true,
};
pub static CA: Key<File> = path(TABLE, "ca", "none, and the table needs it");
pub static CERTIFICATE: Key<File> = path(TABLE, "certificate", "none, and the table needs it");
pub static KEY: Key<File> = path(TABLE, "key", "none, and the table needs it");
pub static NAME: Key<NameOf> = Key {
    table: TABLE,
    name: "name",
    kind: NameOf::ANY,
    initial: String::new(),
    follows: Some("the host's name"),
    is_live: false,
};
pub static TAKEOVER: Key<Time> = fixed(TABLE, "takeover", Time { min_ms: S, max_ms: 600 * S }, 3 * S);
pub static COMPACT: Key<OneOf<CompactionPolicy>> =
    fixed(TABLE, "compact", OneOf(PhantomData), CompactionPolicy::Auto);

pub(crate) fn read(reader: &mut Reader<'_>, scheduler: &Scheduler) -> Option<Failover> {
    if !reader.has(TABLE) {
        return None;
    }
    let mut section = reader.section(TABLE);
    let needed = [
        (section.has(&ETCD), ETCD.name),
        (section.has(&CA), CA.name),
        (section.has(&CERTIFICATE), CERTIFICATE.name),
        (section.has(&KEY), KEY.name),
    ];
    for (_, name) in needed.into_iter().filter(|(has, _)| !has) {
        section.mistake(section.at(), format!("[failover] needs the key `{name}`: see dc-failover(7)"));
    }
    if scheduler.listen.is_none() {
        let what = "[failover] needs `listen` in [scheduler], so that other hosts reach the leader";
        section.mistake(section.at(), what.to_owned());
    }
    let found = Failover {
        etcd: section.value(&ETCD),
        ca: section.value(&CA).unwrap_or_default(),
        certificate: section.value(&CERTIFICATE).unwrap_or_default(),
        key: section.value(&KEY).unwrap_or_default(),
        name: section.has(&NAME).then(|| section.value(&NAME)),
        takeover: Duration::from_millis(section.value(&TAKEOVER)),
        compact: section.value(&COMPACT),
    };
    section.finish();
    Some(found)
}

impl Config {
    /// The settings that all members of a fail-over must have in common, as text.
    #[must_use]
    pub fn shared_settings(&self) -> String {
        let is_shared = |entry: &&Entry| {
            SHARED_TABLES.contains(&entry.key.table()) && !KEYS_OF_HOST.contains(&entry.key.name())
        };
        let lists = self.order.tables.iter().flat_map(|(_, entries)| entries);
        let providers = self.providers.iter().flat_map(|provider| &provider.entries);
        let entries = self.entries.iter().filter(is_shared).chain(lists).chain(providers);
        entries.map(|entry| format!("{entry:?}\n")).collect()
    }
}
