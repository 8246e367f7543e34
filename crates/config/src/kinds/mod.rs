//! The kinds of values: how each is parsed from the file, written back, and described in messages.

mod addresses;
mod numbers;

pub use addresses::{Listen, LocalPlace, RelayOf, SchedulerPlace, ServerAddress, Told};
pub use numbers::{AllOrSize, Count, Factor, Size, Time};

use crate::choices::{Choice, Partner, Topology};
use crate::error::quoted;
use crate::near::nearest;
use crate::pattern;
use dc_model::{Counts, CpuSet, resources};
use dc_net::Name;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use toml::de::DeValue;

pub trait Kind {
    type Value: Clone + PartialEq + Debug;
    /// The accepted values, in words.
    fn says(&self) -> String;
    /// Parses a value. Relative paths are resolved against `base`. The error describes the fault, without the
    /// key.
    ///
    /// # Errors
    /// When the value has another type or is out of range.
    fn read(&self, value: &DeValue<'_>, base: &Path) -> Result<Self::Value, String>;
    /// The value in the syntax of the file.
    fn show(&self, value: &Self::Value) -> String;
    /// The unit to suggest for a number that was written without quotation marks.
    fn unit(&self) -> &'static str {
        ""
    }
}

/// Formats a TOML string. Control characters, which only escapes can have put into the text, are escaped
/// again.
pub(crate) fn written(text: &str) -> String {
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

pub(crate) fn other_type(kind: &impl Kind, value: &DeValue<'_>) -> String {
    let found = match value {
        DeValue::String(_) => "a text",
        DeValue::Integer(_) => "a whole number",
        DeValue::Float(_) => "a number with a fraction",
        DeValue::Boolean(_) => "true or false",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    };
    format!("wanted {}, and found {found}", kind.says())
}

/// The text of a value; an error if it has another type.
pub(crate) fn text<'a>(kind: &impl Kind, value: &'a DeValue<'_>) -> Result<&'a str, String> {
    let text = value.as_str().ok_or_else(|| match value {
        DeValue::Integer(number) => {
            format!(
                "{}: write it with quotation marks, such as \"{number}{}\"",
                other_type(kind, value),
                kind.unit()
            )
        }
        value => other_type(kind, value),
    })?;
    if text.contains('\0') { Err(format!("{} holds a zero byte", quoted(text))) } else { Ok(text) }
}

pub(crate) fn not(kind: &impl Kind, text: &str) -> String {
    format!("{} is not {}", quoted(text), kind.says())
}

/// One keyword from a fixed set.
#[derive(Clone, Copy, Debug)]
pub struct OneOf<T: Choice>(pub PhantomData<T>);

impl<T: Choice> Kind for OneOf<T> {
    type Value = T;

    fn says(&self) -> String {
        let words: Vec<String> = T::ALL.iter().map(|(word, _)| written(word)).collect();
        match words.split_last() {
            Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
            _ => words.join(""),
        }
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<T, String> {
        let found = text(self, value)?;
        let known = T::ALL.iter().find(|(word, _)| *word == found);
        known.map(|(_, choice)| *choice).ok_or_else(|| {
            let near = nearest(found, T::ALL.iter().map(|(word, _)| *word));
            let meant = near.map(|word| format!(": did you mean \"{word}\"?")).unwrap_or_default();
            not(self, found) + &meant
        })
    }

    fn show(&self, value: &T) -> String {
        let word = T::ALL.iter().find(|(_, choice)| choice == value);
        written(word.map_or("", |(word, _)| word))
    }
}

/// A path; must not be empty. A relative one is resolved against the file's directory.
#[derive(Clone, Copy, Debug)]
pub struct File;

impl Kind for File {
    type Value = Option<PathBuf>;

    fn says(&self) -> String {
        "a path".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, base: &Path) -> Result<Option<PathBuf>, String> {
        match text(self, value)? {
            "" => Err("the path is empty".to_owned()),
            found if found.starts_with('~') => Err(format!(
                "{} begins with `~`, which is not expanded here: write the full path",
                quoted(found)
            )),
            found => Ok(Some(base.join(found.strip_prefix("./").unwrap_or(found)))),
        }
    }

    fn show(&self, value: &Option<PathBuf>) -> String {
        value.as_ref().map_or_else(String::new, |path| written(&path.to_string_lossy()))
    }
}

/// A path that may contain `%n` and `%h`.
#[derive(Clone, Copy, Debug)]
pub struct NodeFile;

impl Kind for NodeFile {
    type Value = Option<PathBuf>;

    fn says(&self) -> String {
        "a path, in which %n is the node's name, %h its host's name, and %% a %".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, base: &Path) -> Result<Option<PathBuf>, String> {
        let found = text(self, value)?;
        if !pattern::is_good(found) {
            return Err(not(self, found));
        }
        File.read(value, base)
    }

    fn show(&self, value: &Option<PathBuf>) -> String {
        File.show(value)
    }
}

/// The counted resources of a node.
#[derive(Clone, Copy, Debug)]
pub struct Resources;

impl Kind for Resources {
    type Value = Counts;

    fn says(&self) -> String {
        format!("a text with {}", resources::FORM)
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<Counts, String> {
        let found = text(self, value)?;
        if found == "auto" {
            Ok(Counts::NONE)
        } else {
            Counts::parse(found).filter(|counts| !counts.is_empty()).ok_or_else(|| not(self, found))
        }
    }

    fn show(&self, counts: &Counts) -> String {
        if counts.is_empty() { written("auto") } else { written(&counts.to_string()) }
    }
}

/// A name, with the same rules as in the peers file, of at most so many bytes.
#[derive(Clone, Copy, Debug)]
pub struct NameOf(pub usize);

impl NameOf {
    pub const ANY: Self = Self(64);
}

impl Kind for NameOf {
    type Value = String;

    fn says(&self) -> String {
        format!(
            "a name: 1 to {} letters, digits, dots, hyphens or underscores, beginning with no dot or hyphen",
            self.0
        )
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<String, String> {
        let found = text(self, value)?;
        (found.len() <= self.0 && Name::parse(found).is_ok())
            .then(|| found.to_owned())
            .ok_or_else(|| not(self, found))
    }

    fn show(&self, value: &String) -> String {
        written(value)
    }
}

/// The source of a node's topology.
#[derive(Clone, Copy, Debug)]
pub struct TopologyOf;

/// The prefix of a synthetic topology description.
const SYNTHETIC: &str = "synthetic:";
/// The longest description, in bytes.
const SYNTHETIC_BYTES_MAX: usize = 4096;

impl Kind for TopologyOf {
    type Value = Topology;

    fn says(&self) -> String {
        "\"auto\", or \"synthetic:\" and hwloc's description of a machine".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<Topology, String> {
        match text(self, value)? {
            "auto" => Ok(Topology::Auto),
            found => {
                let described = found.strip_prefix(SYNTHETIC).map(str::trim);
                let described =
                    described.filter(|text| !text.is_empty() && text.len() <= SYNTHETIC_BYTES_MAX);
                described.map(|text| Topology::Synthetic(text.to_owned())).ok_or_else(|| not(self, found))
            }
        }
    }

    fn show(&self, value: &Topology) -> String {
        match value {
            Topology::Auto => written("auto"),
            Topology::Synthetic(text) => written(&format!("{SYNTHETIC}{text}")),
        }
    }
}

/// CPUs by the operating system's numbers, or all.
#[derive(Clone, Copy, Debug)]
pub struct Cpus;

impl Kind for Cpus {
    type Value = Option<CpuSet>;

    fn says(&self) -> String {
        "\"all\", or a list of the OS's CPU numbers such as \"0-7,16-23\"".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<Option<CpuSet>, String> {
        match text(self, value)? {
            "all" => Ok(None),
            found => {
                let cpus = CpuSet::parse(found).filter(|cpus| !cpus.is_empty());
                cpus.map(Some).ok_or_else(|| not(self, found))
            }
        }
    }

    fn show(&self, value: &Option<CpuSet>) -> String {
        value.as_ref().map_or_else(|| written("all"), |cpus| written(&cpus.to_string()))
    }
}

/// The node that keeps copies of a node's checkpoints.
#[derive(Clone, Copy, Debug)]
pub struct PartnerOf;

impl Kind for PartnerOf {
    type Value = Partner;

    fn says(&self) -> String {
        "\"auto\", \"none\" or a node's name".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<Partner, String> {
        match text(self, value)? {
            "auto" => Ok(Partner::Auto),
            "none" => Ok(Partner::None),
            found => Name::parse(found).map(Partner::Named).map_err(|_| not(self, found)),
        }
    }

    fn show(&self, value: &Partner) -> String {
        match value {
            Partner::Auto => written("auto"),
            Partner::None => written("none"),
            Partner::Named(name) => written(name.as_str()),
        }
    }
}
