//! What sacctmgr reads and writes: Slurm's names of limits, lists of QOS, and the lines of a dump.

use super::size;
use super::timespec::TimeLimit;
use crate::cluster::{LimitResource, LimitScope, Limits};
use std::collections::BTreeSet;
use thiserror::Error;

pub const ROOT_ACCOUNT: &str = "root";
/// The largest count in a limit, as in dc.toml.
const COUNT_MAX: u64 = 1_000_000_000;

#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LimitValueError {
    #[error("wanted a whole number, or -1 for no limit")]
    Count,
    #[error("wanted a time such as 2-00:00:00, or -1 for no limit")]
    Time,
    #[error("wanted amounts such as cpu=64,mem=1T,gres/gpu=2")]
    List,
    #[error("{0} cannot be limited: dc limits cpu, mem, node, gres/gpu, gres/gpu:TYPE and gres/shard")]
    UnknownResource(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum LimitValue {
    Of(LimitResource),
    /// A list such as `cpu=64,mem=1T`.
    Tres,
}

/// One of Slurm's keys for limits.
#[derive(Debug)]
pub struct SlurmLimitKey {
    /// The name in a dump comes first. Blanks separate the others.
    pub names: &'static str,
    pub scope: LimitScope,
    value: LimitValue,
}

const fn key(names: &'static str, scope: LimitScope, resource: LimitResource) -> SlurmLimitKey {
    SlurmLimitKey { names, scope, value: LimitValue::Of(resource) }
}

const fn tres_key(names: &'static str, scope: LimitScope) -> SlurmLimitKey {
    SlurmLimitKey { names, scope, value: LimitValue::Tres }
}

const SHARED_KEYS: &[SlurmLimitKey] = &[
    tres_key("GrpTRES", LimitScope::Total),
    key("GrpJobs", LimitScope::Total, LimitResource::Running),
    key("GrpSubmitJobs GrpSubmit", LimitScope::Total, LimitResource::Submitted),
    key("GrpCPUs", LimitScope::Total, LimitResource::Cores),
    key("GrpMemory GrpMem", LimitScope::Total, LimitResource::Memory),
    key("GrpNodes", LimitScope::Total, LimitResource::Nodes),
    tres_key("MaxTRESPerJob MaxTRES", LimitScope::Job),
    key("MaxCPUsPerJob MaxCPUs", LimitScope::Job, LimitResource::Cores),
    key("MaxNodesPerJob MaxNodes", LimitScope::Job, LimitResource::Nodes),
    key("MaxWallDurationPerJob MaxWallDuration MaxWall", LimitScope::Job, LimitResource::Time),
];

const ASSOCIATION_KEYS: &[SlurmLimitKey] = &[
    key("MaxJobs", LimitScope::User, LimitResource::Running),
    key("MaxSubmitJobs MaxSubmit", LimitScope::User, LimitResource::Submitted),
];

const QOS_KEYS: &[SlurmLimitKey] = &[
    key("MaxJobsPerUser MaxJobsPU MaxJobs", LimitScope::User, LimitResource::Running),
    key(
        "MaxSubmitJobsPerUser MaxSubmitJobsPU MaxSubmitPU MaxSubmitJobs",
        LimitScope::User,
        LimitResource::Submitted,
    ),
    tres_key("MaxTRESPerUser MaxTRESPU", LimitScope::User),
    key("MaxCPUsPerUser MaxCPUsPU", LimitScope::User, LimitResource::Cores),
    key("MaxNodesPerUser MaxNodesPU", LimitScope::User, LimitResource::Nodes),
    key("MaxJobsPerAccount MaxJobsPA", LimitScope::Account, LimitResource::Running),
    key("MaxSubmitJobsPerAccount MaxSubmitJobsPA MaxSubmitPA", LimitScope::Account, LimitResource::Submitted),
    tres_key("MaxTRESPerAccount MaxTRESPA", LimitScope::Account),
];

/// The keys of a QOS, or those of an account or user.
pub fn limit_keys(is_of_qos: bool) -> impl Iterator<Item = &'static SlurmLimitKey> {
    SHARED_KEYS.iter().chain(if is_of_qos { QOS_KEYS } else { ASSOCIATION_KEYS })
}

/// Finds a key by one of its names, in any case and also in the singular.
#[must_use]
pub fn find_limit_key(name: &str, is_of_qos: bool) -> Option<&'static SlurmLimitKey> {
    let is_name =
        |known: &str| known.trim_end_matches('s').eq_ignore_ascii_case(name.trim_end_matches(['s', 'S']));
    limit_keys(is_of_qos).find(|key| key.names.split(' ').any(|known| is_name(known.trim_end_matches('S'))))
}

/// Slurm's name of a resource in a list such as `cpu=64,mem=1T`.
#[must_use]
pub fn tres_name(resource: &LimitResource) -> Option<String> {
    let name = match resource {
        LimitResource::Cores => "cpu",
        LimitResource::Memory => "mem",
        LimitResource::Nodes => "node",
        LimitResource::Gpus => "gres/gpu",
        LimitResource::GpusOfType(gpu_type) => return Some(format!("gres/gpu:{gpu_type}")),
        LimitResource::Shards => "gres/shard",
        _ => return None,
    };
    Some(name.to_owned())
}

fn resource_of_tres(name: &str) -> Option<LimitResource> {
    let name = name.to_ascii_lowercase();
    if let Some(gpu_type) = name.strip_prefix("gres/gpu:") {
        return LimitResource::parse(&format!("gpus:{gpu_type}"));
    }
    use LimitResource::{Cores, Gpus, Memory, Nodes, Shards};
    [Cores, Memory, Nodes, Gpus, Shards]
        .into_iter()
        .find(|resource| tres_name(resource).as_ref() == Some(&name))
}

/// Parses the amount of a resource; `None` removes the limit. Slurm's CPUs become cores.
pub fn parse_amount(
    resource: &LimitResource,
    text: &str,
    cpus_per_core: u64,
) -> Result<Option<u64>, LimitValueError> {
    if ["-1", "unlimited", "infinite", "none"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(None);
    }
    let count = || match text.parse::<u64>() {
        Ok(count) => Ok(count.min(COUNT_MAX)),
        Err(_) => Err(LimitValueError::Count),
    };
    let amount = match resource {
        LimitResource::Time => {
            let limit: TimeLimit = text.parse().map_err(|_| LimitValueError::Time)?;
            return Ok(limit.duration().map(|time| time.as_millis() as u64));
        }
        LimitResource::Memory => size::parse(text).map_err(|_| LimitValueError::List)?,
        LimitResource::Cores if count()? > 0 => (count()? / cpus_per_core).max(1),
        _ => count()?,
    };
    Ok(Some(amount))
}

/// A limit that a value sets or removes.
pub type LimitChange = (LimitResource, Option<u64>);

impl SlurmLimitKey {
    #[must_use]
    pub fn dump_name(&self) -> &'static str {
        self.names.split(' ').next().unwrap_or_default()
    }

    /// Whether a list of resources has this limit too.
    #[must_use]
    pub fn is_part_of_tres(&self) -> bool {
        matches!(&self.value, LimitValue::Of(resource) if tres_name(resource).is_some())
    }

    /// Parses a value of this key. Each item of a list has a result of its own.
    #[must_use]
    pub fn parse(&self, text: &str, cpus_per_core: u64) -> Vec<Result<LimitChange, LimitValueError>> {
        let change = |resource: LimitResource, text: &str| {
            let max = parse_amount(&resource, text.trim(), cpus_per_core)?;
            Ok((resource, max))
        };
        if let LimitValue::Of(resource) = &self.value {
            return vec![change(resource.clone(), text)];
        }
        let mut changes = Vec::new();
        for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            changes.push(match item.split_once('=') {
                None => Err(LimitValueError::List),
                Some((name, amount)) => match resource_of_tres(name) {
                    Some(resource) => change(resource, amount),
                    None if amount == "-1" => continue,
                    None => Err(LimitValueError::UnknownResource(name.to_owned())),
                },
            });
        }
        changes
    }

    /// The value of this key as sacctmgr lists it; empty without a limit.
    #[must_use]
    pub fn format(&self, limits: &Limits, cpus_per_core: u64) -> String {
        let mut items = Vec::new();
        for (_, resource, max) in limits.iter().filter(|(scope, ..)| *scope == self.scope) {
            let amount = match resource {
                LimitResource::Cores => (max * cpus_per_core).to_string(),
                LimitResource::Memory if self.value == LimitValue::Tres => size::format_size(max),
                LimitResource::Memory => (max >> 20).to_string(),
                LimitResource::Time => format_wall_time(max),
                _ => max.to_string(),
            };
            match (&self.value, tres_name(resource)) {
                (LimitValue::Of(own), _) if own == resource => return amount,
                (LimitValue::Tres, Some(name)) => items.push(format!("{name}={amount}")),
                _ => {}
            }
        }
        items.sort();
        items.join(",")
    }
}

/// Formats a time as `[DAYS-]HH:MM:SS`.
#[must_use]
pub fn format_wall_time(ms: u64) -> String {
    let seconds = ms.div_ceil(1000);
    let clock = format!("{:02}:{:02}:{:02}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
    match seconds / 86_400 {
        0 => clock,
        days => format!("{days}-{clock}"),
    }
}

/// Applies a list of names. One with + and - changes the names, and any other replaces them.
pub fn apply_name_list(names: &mut BTreeSet<String>, list: &str) {
    let items = || list.split(',').map(str::trim).filter(|item| !item.is_empty());
    if !is_relative_list(list) {
        names.clear();
    }
    for item in items().map(str::to_lowercase) {
        match item.strip_prefix('-') {
            Some(name) => names.remove(name),
            None => names.insert(item.trim_start_matches('+').to_owned()),
        };
    }
}

#[must_use]
pub fn is_relative_list(list: &str) -> bool {
    list.split(',').all(|item| item.trim().starts_with(['+', '-']))
}

/// Splits `Key=Value`. `QOS+=a,b` becomes `QOS` and `+a,+b`.
#[must_use]
pub fn split_setting(setting: &str) -> Option<(&str, String)> {
    let (key, value) = setting.trim().split_once('=')?;
    let plain = key.trim_end_matches(['+', '-']);
    let sign = &key[plain.len()..];
    let items: Vec<String> = value.split(',').map(|item| [sign, item].concat()).collect();
    Some((plain, items.join(",")))
}

/// Splits `'name':Key=Value:Key='a:b'` into its fields, without quotes.
fn split_fields(text: &str) -> Option<Vec<String>> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut quote = None;
    for (at, char) in text.char_indices() {
        // Times and types of GPUs have colons without quotes: 1:00:00, gres/gpu:a100=2.
        let is_in_value = || {
            field.rsplit([',', '=']).next().unwrap_or_default().starts_with("gres/")
                || text[at + 1..].starts_with(|next: char| next.is_ascii_digit())
        };
        match char {
            '\'' | '"' if quote.is_none() => quote = Some(char),
            _ if quote == Some(char) => quote = None,
            ':' if quote.is_none() && !is_in_value() => fields.push(std::mem::take(&mut field)),
            '#' if quote.is_none() => break,
            _ => field.push(char),
        }
    }
    fields.push(field);
    if quote.is_none() { Some(fields) } else { None }
}

/// A line of a dump, such as `User - 'ann':Fairshare=1`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DumpLine {
    pub title: String,
    pub name: String,
    pub settings: Vec<(String, String)>,
}

impl DumpLine {
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let (title, rest) = line.split_once('-')?;
        let fields = split_fields(rest.trim())?;
        let (name, fields) = fields.split_first()?;
        let mut settings = Vec::new();
        for field in fields.iter().filter(|field| !field.trim().is_empty()) {
            let (key, value) = split_setting(field)?;
            settings.push((key.to_owned(), value));
        }
        let name = name.trim().to_owned();
        if name.is_empty() { None } else { Some(Self { title: title.trim().to_owned(), name, settings }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown_again(name: &str, text: &str, cpus_per_core: u64) -> String {
        let key = find_limit_key(name, true).unwrap();
        let mut limits = Limits::default();
        for change in key.parse(text, cpus_per_core) {
            match change {
                Ok((resource, max)) => limits.set(key.scope, resource, max),
                Err(error) => return error.to_string(),
            }
        }
        key.format(&limits, cpus_per_core)
    }

    #[test]
    fn limits_are_shown_as_slurm_shows_them() {
        assert_eq!(
            shown_again("grptres", "mem=2048,gres/gpu:A100=2,cpu=8,node=-1", 2),
            "cpu=8,gres/gpu:a100=2,mem=2G"
        );
        assert_eq!(shown_again("MaxWall", "2880", 1), "2-00:00:00");
        assert_eq!(shown_again("GrpCPU", "0", 2), "0");
        assert_eq!(shown_again("GrpMem", "100G", 1), "102400");
        assert_eq!(shown_again("MaxJobsPU", "-1", 1), "");
        assert_eq!(shown_again("MaxJobsPU", "x", 1), LimitValueError::Count.to_string());
        assert!(shown_again("MaxTRES", "billing=4", 1).starts_with("billing cannot be limited"));
    }

    #[test]
    fn a_line_of_a_dump_keeps_colons_in_values() {
        let line =
            DumpLine::parse("User - 'a-b':MaxWall=1:00:00:GrpTRES=gres/gpu:a=1:QOS+='x,y':D='a:b' # c")
                .unwrap();
        let settings: Vec<String> =
            line.settings.iter().map(|(key, value)| format!("{key} {value}")).collect();
        assert_eq!((&*line.title, &*line.name), ("User", "a-b"));
        assert_eq!(settings, ["MaxWall 1:00:00", "GrpTRES gres/gpu:a=1", "QOS +x,+y", "D a:b"]);
    }
}
