//! Selects the machine: this one, or one described by an hwloc variable. hwloc silently falls back to this
//! machine if the description is invalid; that is detected here.
//!
//! Uses unsafe to change the process's environment before hwloc reads it, while there is only one thread.
#![allow(unsafe_code)]

use super::TopologyError;
use dc_model::node::cpuset::CPUS_MAX;
use std::ffi::OsString;
use std::io::Read;
use std::path::PathBuf;

/// The environment variables that describe a machine to hwloc, in hwloc's order of precedence.
const DESCRIPTION_VARIABLES: [&str; 4] =
    ["HWLOC_FSROOT", "HWLOC_CPUID_PATH", "HWLOC_SYNTHETIC", "HWLOC_XMLFILE"];

/// The maximum size of an hwloc XML file; those of the largest machines have a few MiB.
const XML_BYTES_MAX: u64 = 64 << 20;

/// Which machine's topology hwloc reads, the local one or a described one, and how the user chose it.
#[derive(Clone, Debug)]
pub struct TopologySource {
    /// The hwloc variable that describes the machine, and its value; `None` for the local machine.
    described: Option<(&'static str, OsString)>,
    /// The setting or option that the description comes from, if not the variable.
    setting: Option<&'static str>,
    /// `HWLOC_THISSYSTEM`: whether the user declares the described machine to be this one.
    this_system: Option<bool>,
    /// Whether the user has chosen hwloc's components.
    has_components: bool,
    /// The error found by reading the description in a separate process.
    probe_error: Option<&'static str>,
}

/// Disables parts of hwloc that dc does not need: querying each CPU by CPUID, which /sys also reports, and
/// searching for plugins. They take two thirds of its time. If the user has set any hwloc variable, the
/// environment is left as it is, except for `HWLOC_THISSYSTEM`: it would hide whether hwloc accepted the
/// description. Its value is kept in the result.
///
/// Call it at the start of main, while there is one thread, and after the environment for ranks was saved.
#[must_use]
pub fn prepare_hwloc_environment() -> TopologySource {
    let mut source = TopologySource::from_environment();
    let is_set = std::env::vars_os().any(|(name, _)| name.as_encoded_bytes().starts_with(b"HWLOC_"));
    // SAFETY: the caller guarantees that there is only one thread, so nothing else reads the environment
    // meanwhile.
    unsafe {
        if is_set {
            std::env::remove_var("HWLOC_THISSYSTEM");
            if source.is_described() && std::env::var_os("HWLOC_HIDE_ERRORS").is_none() {
                // hwloc's own messages about a description are long and have no prefix.
                std::env::set_var("HWLOC_HIDE_ERRORS", "2");
            }
        } else {
            std::env::set_var("HWLOC_COMPONENTS", "-x86");
            std::env::set_var("HWLOC_PLUGINS_PATH", "/dev/null");
        }
    }
    if source.is_described() && source.check_description().is_ok() {
        source.probe_error = super::probe::probe_description();
    }
    source
}

/// Like [`prepare_hwloc_environment`], for a machine in hwloc's synthetic format from a setting or option, which
/// `setting` names in messages. Descriptions in the environment are ignored.
///
/// Call it at the start of main, while there is one thread. Child processes inherit the variable.
#[must_use]
pub fn prepare_synthetic_topology(text: &str, setting: &'static str) -> TopologySource {
    // SAFETY: the caller guarantees that there is only one thread, so nothing else reads the environment
    // meanwhile.
    unsafe {
        for name in DESCRIPTION_VARIABLES {
            std::env::remove_var(name);
        }
        std::env::remove_var("HWLOC_THISSYSTEM");
        std::env::set_var("HWLOC_SYNTHETIC", text);
    }
    TopologySource { setting: Some(setting), ..prepare_hwloc_environment() }
}

impl TopologySource {
    /// The machine selected by this process's environment.
    #[must_use]
    pub fn from_environment() -> Self {
        let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let described = DESCRIPTION_VARIABLES.iter().find_map(|name| Some((*name, set(name)?)));
        Self {
            // With the root directory `/` the files are those of this machine.
            described: described.filter(|(name, value)| {
                (*name, value.as_encoded_bytes()) != (DESCRIPTION_VARIABLES[0], b"/")
            }),
            this_system: set("HWLOC_THISSYSTEM").map(|value| value != "0"),
            has_components: set("HWLOC_COMPONENTS").is_some(),
            setting: None,
            probe_error: None,
        }
    }

    /// Whether the machine is the one on which this process runs.
    #[must_use]
    pub fn is_local_machine(&self) -> bool {
        self.this_system.unwrap_or(self.described.is_none())
    }

    /// Whether this is the local machine without any hwloc setting by the user.
    pub(super) fn is_default_local(&self) -> bool {
        self.is_local_machine()
            && self.described.is_none()
            && self.this_system.is_none()
            && !self.has_components
    }

    /// Returns an error unless the selected machine is the local one.
    pub fn require_local_machine(&self) -> Result<(), TopologyError> {
        match self.is_local_machine() {
            true => Ok(()),
            false => {
                Err(TopologyError::Elsewhere(self.describing_variable().unwrap_or("HWLOC_THISSYSTEM=0")))
            }
        }
    }

    /// Returns the name of the hwloc variable or dc setting that describes the machine; `None` for the local machine.
    pub(super) fn describing_variable(&self) -> Option<&'static str> {
        self.setting.or(self.described.as_ref().map(|(name, _)| *name))
    }

    pub(super) fn is_described(&self) -> bool {
        self.described.is_some()
    }

    /// The machine's host name. `described_name` is the name in the description, if any.
    pub(super) fn host_name(&self, described_name: Option<String>) -> String {
        match &self.described {
            None => {
                nix::unistd::gethostname().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
            }
            Some(_) if described_name.is_some() => described_name.unwrap_or_default(),
            Some((name, value)) if *name != "HWLOC_SYNTHETIC" => {
                let path = PathBuf::from(value);
                path.file_stem().map_or_else(String::new, |stem| stem.to_string_lossy().into_owned())
            }
            Some(_) => "synthetic".to_owned(),
        }
    }

    /// Checks the description before hwloc reads it: hwloc would block forever on a pipe, and ignores what it
    /// cannot read.
    pub(super) fn check_description(&self) -> Result<(), TopologyError> {
        if let Some(why) = self.probe_error {
            return Err(self.description_error(why));
        }
        match &self.described {
            Some((variable @ "HWLOC_XMLFILE", value)) => {
                let path = PathBuf::from(value);
                let read = read_xml_description(&path);
                let text = read.map_err(|source| TopologyError::Read { variable, path, source })?;
                match find_xml_error(&text) {
                    None => Ok(()),
                    Some(why) => Err(self.description_error(why)),
                }
            }
            Some(("HWLOC_SYNTHETIC", value))
                if synthetic_cpu_count(&value.to_string_lossy()) > u64::from(CPUS_MAX) =>
            {
                Err(self.description_error("more than 65536 CPUs"))
            }
            _ => Ok(()),
        }
    }

    /// Checks after loading that hwloc used the description; `is_native`: hwloc has read this machine.
    pub(super) fn check_loaded(&self, is_native: bool) -> Result<(), TopologyError> {
        if self.is_described() && is_native { Err(self.load_error()) } else { Ok(()) }
    }

    /// Builds the error for a machine description, or the local machine, that hwloc could not read.
    pub(super) fn load_error(&self) -> TopologyError {
        let why = match self.describing_variable() {
            None => return TopologyError::Load,
            Some(_) if self.has_components => {
                "hwloc does not take it while HWLOC_COMPONENTS is set: unset that"
            }
            Some(_) if self.setting.is_some() => {
                "hwloc cannot parse it; lstopo -i, with the text after `=`, says where it is wrong"
            }
            Some("HWLOC_SYNTHETIC") => {
                "hwloc cannot parse it; lstopo -i \"$HWLOC_SYNTHETIC\" says where it is wrong"
            }
            Some("HWLOC_XMLFILE") => {
                "hwloc cannot read it (a newer hwloc's is written by `lstopo --export-xml-flags v2 FILE.xml`); \
                 lstopo -i \"$HWLOC_XMLFILE\" says more"
            }
            Some(_) => "hwloc cannot read a machine from it; look at it with lstopo",
        };
        self.description_error(why)
    }

    fn description_error(&self, why: &'static str) -> TopologyError {
        let (variable, value) = match &self.described {
            Some((variable, value)) => {
                (self.setting.unwrap_or(variable), value.to_string_lossy().escape_debug().to_string())
            }
            None => ("hwloc", String::new()),
        };
        TopologyError::Description { variable, value: shorten_for_message(value), why }
    }
}

/// Estimates the number of CPUs in a synthetic description as the product of the counts outside brackets.
/// hwloc itself would take hours for millions of CPUs.
fn synthetic_cpu_count(line: &str) -> u64 {
    let mut depth = 0_u32;
    let mut outside = String::new();
    for c in line.chars() {
        match c {
            '[' | '(' => depth += 1,
            ']' | ')' => depth = depth.saturating_sub(1),
            _ if depth == 0 => outside.push(c),
            _ => {}
        }
    }
    let counts = outside.split_whitespace().map(|level| level.rsplit(':').next().unwrap_or_default());
    counts.filter_map(|count| count.parse::<u64>().ok()).fold(1, u64::saturating_mul)
}

fn shorten_for_message(value: String) -> String {
    match value.char_indices().nth(200) {
        Some((end, _)) => format!("{}…", &value[..end]),
        None => value,
    }
}

fn read_xml_description(path: &PathBuf) -> std::io::Result<Vec<u8>> {
    let other = |text: &str| Err(std::io::Error::other(text.to_owned()));
    // Checked before opening, as opening a pipe blocks until there is a writer.
    if !std::fs::metadata(path)?.is_file() {
        return other("is not a regular file; write the description to one");
    }
    let mut text = Vec::new();
    std::fs::File::open(path)?.take(XML_BYTES_MAX + 1).read_to_end(&mut text)?;
    if text.len() as u64 > XML_BYTES_MAX {
        return other("is larger than 64 MiB, the limit for a topology file");
    }
    Ok(text)
}

/// Finds obvious errors in an hwloc XML file, and returns a message for the first.
fn find_xml_error(text: &[u8]) -> Option<&'static str> {
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text).trim_ascii();
    let opens = |name: &[u8]| text.windows(name.len()).take(4096).any(|part| part == name);
    if text.is_empty() {
        return Some("the file is empty");
    }
    if !text.starts_with(b"<") || !(opens(b"<topology") || opens(b"<root")) {
        return Some("is not an hwloc XML file; `lstopo FILE.xml` on that machine makes one");
    }
    if !(text.ends_with(b"</topology>") || text.ends_with(b"</root>")) {
        return Some("the description is cut off; `lstopo FILE.xml` on that machine makes one");
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn obvious_xml_errors_are_detected() {
        assert_eq!(
            find_xml_error(b"<?xml version=\"1.0\"?>\n<topology version=\"2.0\">\n</topology>\n"),
            None
        );
        assert_eq!(find_xml_error(b"\xef\xbb\xbf <root></root>"), None);
        assert!(find_xml_error(b" \n").is_some_and(|why| why.contains("empty")));
        assert!(find_xml_error(b"\x7fELF").is_some_and(|why| why.contains("not an hwloc XML file")));
        assert!(find_xml_error(b"<html></html>").is_some_and(|why| why.contains("not an hwloc XML file")));
        assert!(find_xml_error(b"<topology><object").is_some_and(|why| why.contains("cut off")));
    }

    #[test]
    fn synthetic_cpu_count_multiplies_levels() {
        assert_eq!(synthetic_cpu_count("pack:2 numa:4 l3:2 core:4 pu:2"), 128);
        assert_eq!(synthetic_cpu_count("pack:2(indexes=1,0) [numa(memory=64GB)] 3 pu:2"), 12);
        assert_eq!(synthetic_cpu_count("pu:99999999999 pu:99999999999"), u64::MAX);
        assert_eq!(synthetic_cpu_count("no such thing"), 1);
    }

    #[test]
    fn description_must_be_regular_file() {
        assert!(read_xml_description(&"/dev/zero".into()).is_err());
        assert!(read_xml_description(&"/nonexistent".into()).is_err());
        assert!(read_xml_description(&"/dev".into()).is_err());
    }
}
