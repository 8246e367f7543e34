//! The kinds of values: how each is parsed from the file, written back, and described in messages.

mod addresses;
mod numbers;

pub use addresses::{
    AdvertisedAddressKind, ListenAddressKind, LocalEndpointKind, RelayKind, SchedulerEndpointsKind,
    ServerAddressKind,
};
pub use numbers::{AllOrSizeKind, ByteSizeKind, CountKind, DurationKind, SpeedFactorKind};

use crate::choices::{KeywordValue, PartnerSetting, TopologySetting};
use crate::error::quote_for_message;
use crate::pattern;
use crate::suggest::closest_match;
use dc_model::node::gres;
use dc_model::{CpuSet, GresCounts};
use dc_net::PeerName;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use toml::de::DeValue;

pub trait ValueKind {
    type Value: Clone + PartialEq + Debug;
    /// Describes the values that this kind accepts, in words, for messages.
    fn describe_accepted_values(&self) -> String;
    /// Parses a value. Relative paths are resolved against `base`. The error describes the fault, without the
    /// key.
    ///
    /// # Errors
    /// When the value has another type or is out of range.
    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Self::Value, String>;
    /// Formats a value in TOML syntax.
    fn format(&self, value: &Self::Value) -> String;
    /// The unit to suggest for a number that was written without quotation marks.
    fn suggested_unit(&self) -> &'static str {
        ""
    }
}

/// Formats a TOML string. Control characters, which only escapes can have put into the text, are escaped
/// again.
pub(crate) fn toml_string(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if c.is_control() => out.push_str(&format!("\\u{:04X}", u32::from(c))),
            c => out.push(c),
        }
    }
    out + "\""
}

pub(crate) fn wrong_type_error(kind: &impl ValueKind, value: &DeValue<'_>) -> String {
    let found = match value {
        DeValue::String(_) => "a text",
        DeValue::Integer(_) => "a whole number",
        DeValue::Float(_) => "a number with a fraction",
        DeValue::Boolean(_) => "true or false",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    };
    format!("wanted {}, and found {found}", kind.describe_accepted_values())
}

/// Returns a TOML value as a string; an error message if it has another type.
pub(crate) fn expect_string<'a>(kind: &impl ValueKind, value: &'a DeValue<'_>) -> Result<&'a str, String> {
    let text = value.as_str().ok_or_else(|| match value {
        DeValue::Integer(number) => {
            format!(
                "{}: write it with quotation marks, such as \"{number}{}\"",
                wrong_type_error(kind, value),
                kind.suggested_unit()
            )
        }
        value => wrong_type_error(kind, value),
    })?;
    if text.contains('\0') { Err(format!("{} holds a zero byte", quote_for_message(text))) } else { Ok(text) }
}

pub(crate) fn invalid_value_error(kind: &impl ValueKind, text: &str) -> String {
    format!("{} is not {}", quote_for_message(text), kind.describe_accepted_values())
}

/// Value kind of dc.toml: one keyword from a fixed set.
#[derive(Clone, Copy, Debug)]
pub struct KeywordKind<T: KeywordValue>(pub PhantomData<T>);

impl<T: KeywordValue> ValueKind for KeywordKind<T> {
    type Value = T;

    fn describe_accepted_values(&self) -> String {
        let words: Vec<String> = T::ALL.iter().map(|(word, _)| toml_string(word)).collect();
        match words.split_last() {
            Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
            _ => words.join(""),
        }
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<T, String> {
        let found = expect_string(self, value)?;
        let known = T::ALL.iter().find(|(word, _)| *word == found);
        known.map(|(_, choice)| *choice).ok_or_else(|| {
            let near = closest_match(found, T::ALL.iter().map(|(word, _)| *word));
            let meant = near.map(|word| format!(": did you mean \"{word}\"?")).unwrap_or_default();
            invalid_value_error(self, found) + &meant
        })
    }

    fn format(&self, value: &T) -> String {
        let word = T::ALL.iter().find(|(_, choice)| choice == value);
        toml_string(word.map_or("", |(word, _)| word))
    }
}

/// Value kind of dc.toml: true or false.
#[derive(Clone, Copy, Debug)]
pub struct BooleanKind;

impl ValueKind for BooleanKind {
    type Value = bool;

    fn describe_accepted_values(&self) -> String {
        "true or false".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<bool, String> {
        value.as_bool().ok_or_else(|| wrong_type_error(self, value))
    }

    fn format(&self, value: &bool) -> String {
        value.to_string()
    }
}

/// Value kind of dc.toml: a path, which must not be empty. A relative one is resolved against the file's directory.
#[derive(Clone, Copy, Debug)]
pub struct PathKind;

impl ValueKind for PathKind {
    type Value = Option<PathBuf>;

    fn describe_accepted_values(&self) -> String {
        "a path".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Option<PathBuf>, String> {
        match expect_string(self, value)? {
            "" => Err("the path is empty".to_owned()),
            found if found.starts_with('~') => Err(format!(
                "{} begins with `~`, which is not expanded here: write the full path",
                quote_for_message(found)
            )),
            found => Ok(Some(base.join(found.strip_prefix("./").unwrap_or(found)))),
        }
    }

    fn format(&self, value: &Option<PathBuf>) -> String {
        value.as_ref().map_or_else(String::new, |path| toml_string(&path.to_string_lossy()))
    }
}

/// Value kind of dc.toml: the path of a program, or its name in PATH.
#[derive(Clone, Copy, Debug)]
pub struct ProgramKind;

impl ValueKind for ProgramKind {
    type Value = Option<PathBuf>;

    fn describe_accepted_values(&self) -> String {
        "the name or path of a program".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Option<PathBuf>, String> {
        let is_path = expect_string(self, value)?.contains('/');
        PathKind.parse(value, if is_path { base } else { Path::new("") })
    }

    fn format(&self, value: &Option<PathBuf>) -> String {
        PathKind.format(value)
    }
}

/// Value kind of dc.toml: a path that may contain `%n` (the node's name) and `%h` (its host's name).
#[derive(Clone, Copy, Debug)]
pub struct NodePathKind;

impl ValueKind for NodePathKind {
    type Value = Option<PathBuf>;

    fn describe_accepted_values(&self) -> String {
        "a path, in which %n is the node's name, %h its host's name, and %% a %".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Option<PathBuf>, String> {
        let found = expect_string(self, value)?;
        if !pattern::is_valid_pattern(found) {
            return Err(invalid_value_error(self, found));
        }
        PathKind.parse(value, base)
    }

    fn format(&self, value: &Option<PathBuf>) -> String {
        PathKind.format(value)
    }
}

/// Value kind of dc.toml: the counted resources (GRES) of a node, or `auto`.
#[derive(Clone, Copy, Debug)]
pub struct ResourcesKind;

impl ValueKind for ResourcesKind {
    type Value = GresCounts;

    fn describe_accepted_values(&self) -> String {
        format!("a text with {}", gres::GRES_SYNTAX)
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<GresCounts, String> {
        let found = expect_string(self, value)?;
        if found == "auto" {
            Ok(GresCounts::NONE)
        } else {
            GresCounts::parse(found)
                .filter(|counts| !counts.is_empty())
                .ok_or_else(|| invalid_value_error(self, found))
        }
    }

    fn format(&self, counts: &GresCounts) -> String {
        if counts.is_empty() { toml_string("auto") } else { toml_string(&counts.to_string()) }
    }
}

/// Value kind of dc.toml: a name that follows the rules of the peers file. The field is its length limit, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct NameKind(pub usize);

impl NameKind {
    pub const ANY: Self = Self(64);
}

impl ValueKind for NameKind {
    type Value = String;

    fn describe_accepted_values(&self) -> String {
        format!(
            "a name: 1 to {} letters, digits, dots, hyphens or underscores, beginning with no dot or hyphen",
            self.0
        )
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<String, String> {
        let found = expect_string(self, value)?;
        (found.len() <= self.0 && PeerName::parse(found).is_ok())
            .then(|| found.to_owned())
            .ok_or_else(|| invalid_value_error(self, found))
    }

    fn format(&self, value: &String) -> String {
        toml_string(value)
    }
}

/// Value kind of dc.toml: a node's topology, `auto` or a synthetic description.
#[derive(Clone, Copy, Debug)]
pub struct TopologyKind;

/// The prefix of a synthetic topology description.
const SYNTHETIC_PREFIX: &str = "synthetic:";
/// Length limit of a synthetic topology description, in bytes.
const SYNTHETIC_BYTES_MAX: usize = 4096;

impl ValueKind for TopologyKind {
    type Value = TopologySetting;

    fn describe_accepted_values(&self) -> String {
        "\"auto\", or \"synthetic:\" and hwloc's description of a machine".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<TopologySetting, String> {
        match expect_string(self, value)? {
            "auto" => Ok(TopologySetting::Auto),
            found => {
                let described = found.strip_prefix(SYNTHETIC_PREFIX).map(str::trim);
                let described =
                    described.filter(|text| !text.is_empty() && text.len() <= SYNTHETIC_BYTES_MAX);
                described
                    .map(|text| TopologySetting::Synthetic(text.to_owned()))
                    .ok_or_else(|| invalid_value_error(self, found))
            }
        }
    }

    fn format(&self, value: &TopologySetting) -> String {
        match value {
            TopologySetting::Auto => toml_string("auto"),
            TopologySetting::Synthetic(text) => toml_string(&format!("{SYNTHETIC_PREFIX}{text}")),
        }
    }
}

/// Value kind of dc.toml: a list of CPUs by the operating system's numbers, or `all`.
#[derive(Clone, Copy, Debug)]
pub struct CpuListKind;

impl ValueKind for CpuListKind {
    type Value = Option<CpuSet>;

    fn describe_accepted_values(&self) -> String {
        "\"all\", or a list of the OS's CPU numbers such as \"0-7,16-23\"".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<Option<CpuSet>, String> {
        match expect_string(self, value)? {
            "all" => Ok(None),
            found => {
                let cpus = CpuSet::parse(found).filter(|cpus| !cpus.is_empty());
                cpus.map(Some).ok_or_else(|| invalid_value_error(self, found))
            }
        }
    }

    fn format(&self, value: &Option<CpuSet>) -> String {
        value.as_ref().map_or_else(|| toml_string("all"), |cpus| toml_string(&cpus.to_string()))
    }
}

/// Value kind of dc.toml: the node that keeps copies of a node's checkpoints, by name, `auto` or `none`.
#[derive(Clone, Copy, Debug)]
pub struct PartnerKind;

impl ValueKind for PartnerKind {
    type Value = PartnerSetting;

    fn describe_accepted_values(&self) -> String {
        "\"auto\", \"none\" or a node's name".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<PartnerSetting, String> {
        match expect_string(self, value)? {
            "auto" => Ok(PartnerSetting::Auto),
            "none" => Ok(PartnerSetting::None),
            found => PeerName::parse(found)
                .map(PartnerSetting::Named)
                .map_err(|_| invalid_value_error(self, found)),
        }
    }

    fn format(&self, value: &PartnerSetting) -> String {
        match value {
            PartnerSetting::Auto => toml_string("auto"),
            PartnerSetting::None => toml_string("none"),
            PartnerSetting::Named(name) => toml_string(name.as_str()),
        }
    }
}
