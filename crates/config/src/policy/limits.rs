//! Reads the limits of a table of dc.toml: its keys `per_job`, `per_user`, `per_account` and `total`, and their short
//! forms.

use super::keys::{DURATION_RANGE, LimitKey};
use super::kinds::KeywordOrKind;
use crate::error::quote_for_message;
use crate::key::ConfigKey;
use crate::kinds::{ByteSizeKind, CountKind, ValueKind, toml_string, wrong_type_error};
use crate::reader::ConfigSection;
use dc_model::cluster::{LimitResource, LimitScope, Limits};
use std::path::Path;
use toml::de::DeValue;

const COUNT_RANGE: CountKind = CountKind { min: 0, max: 1_000_000_000 };
const MEMORY_RANGE: ByteSizeKind = ByteSizeKind { min_bytes: 0, max_bytes: 1 << 60 };

/// Value kind of dc.toml: the limits of one scope, such as `{ cores = 64, memory = "1T" }`.
#[derive(Clone, Copy, Debug)]
pub struct LimitListKind(pub LimitScope);

impl LimitListKind {
    fn resource_names(self) -> &'static str {
        match self.0 {
            LimitScope::Job => "cores, memory, nodes, gpus, gpus:TYPE, shards and time",
            _ => "jobs, submitted, running, cores, memory, nodes, gpus, gpus:TYPE and shards",
        }
    }
}

impl ValueKind for LimitListKind {
    type Value = Vec<(LimitResource, u64)>;

    fn describe_accepted_values(&self) -> String {
        "a table of limits".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Self::Value, String> {
        let DeValue::Table(table) = value else { return Err(wrong_type_error(self, value)) };
        let mut limits = Vec::new();
        for (name, amount) in table {
            let name: &str = name.get_ref();
            let Some(resource) = LimitResource::parse(name).filter(|resource| resource.has_scope(self.0))
            else {
                let known = self.resource_names();
                return Err(format!("{} cannot be limited here: known are {known}", quote_for_message(name)));
            };
            let parsed = match resource {
                LimitResource::Memory => MEMORY_RANGE.parse(amount.get_ref(), base),
                LimitResource::Time => DURATION_RANGE.parse(amount.get_ref(), base),
                _ => COUNT_RANGE.parse(amount.get_ref(), base),
            };
            limits.push((resource, parsed.map_err(|why| format!("{name}: {why}"))?));
        }
        Ok(limits)
    }

    fn format(&self, limits: &Self::Value) -> String {
        let mut items = Vec::new();
        for (resource, max) in limits {
            items.push(match resource {
                LimitResource::Memory => format!("{resource} = {}", MEMORY_RANGE.format(max)),
                LimitResource::Time => format!("{resource} = {}", DURATION_RANGE.format(max)),
                LimitResource::GpusOfType(_) => format!("{} = {max}", toml_string(&resource.to_string())),
                _ => format!("{resource} = {max}"),
            });
        }
        if items.is_empty() { "{}".to_owned() } else { format!("{{ {} }}", items.join(", ")) }
    }
}

/// A key that sets one limit, with the limit's scope and resource.
pub(super) type ShortForm = (&'static ConfigKey<KeywordOrKind<CountKind>>, LimitScope, LimitResource);

/// Reads the limits of a table. `time_max_ms` is the value of its key `time_max`.
pub(super) fn read_limits(
    section: &mut ConfigSection<'_, '_>,
    lists: &[&'static LimitKey],
    short_forms: &[ShortForm],
    time_max_ms: Option<u64>,
) -> Limits {
    let mut limits = Limits::default();
    limits.set(LimitScope::Job, LimitResource::Time, time_max_ms);
    for (key, scope, resource) in short_forms {
        if let Some(max) = section.value(*key) {
            limits.add(*scope, resource.clone(), max);
        }
    }
    for key in lists {
        for (resource, max) in section.value(*key) {
            limits.add(key.kind.0, resource, max);
        }
    }
    limits
}
