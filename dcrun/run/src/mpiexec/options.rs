//! The options of mpirun and mpiexec that dcrun does not have, or that mean something else there.

use super::invalid;
use super::map_by::{MapBy, MapUnit, translate_bind_to};
use crate::launcher_options::LauncherOptionError;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// A variable's name and value.
pub(crate) type Variable = (OsString, OsString);

/// An option on the command line, and the words after it.
pub(crate) struct GivenOption<'a> {
    text: &'a str,
    /// The option without its dashes and value.
    name: &'a str,
    attached: Option<&'a str>,
    rest: &'a mut dyn Iterator<Item = OsString>,
}

impl<'a> GivenOption<'a> {
    pub(crate) fn new(text: &'a str, rest: &'a mut dyn Iterator<Item = OsString>) -> Self {
        let word = text.trim_start_matches('-');
        let (name, attached) = match word.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None if matches!(word.as_bytes(), [b'c' | b'N', b'0'..=b'9', ..]) => {
                (&word[..1], Some(&word[1..]))
            }
            None => (word, None),
        };
        Self { text, name, attached, rest }
    }

    fn value(&mut self) -> Result<OsString, LauncherOptionError> {
        let value = self.attached.take().map(OsString::from).or_else(|| self.rest.next());
        value.ok_or_else(|| invalid(self.text, "it needs a value"))
    }

    fn text_value(&mut self) -> Result<String, LauncherOptionError> {
        Ok(self.value()?.to_string_lossy().into_owned())
    }

    /// Takes `NAME=VALUE`, or else `NAME VALUE` if the option has a pair. A name alone sets nothing.
    fn variable(&mut self, prefix: &str, is_pair: bool) -> Result<Option<Variable>, LauncherOptionError> {
        let word = self.value()?;
        let mut halves = word.as_bytes().splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
        let name = halves.next().filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| invalid(self.text, "it needs the name of a variable"))?;
        let value = match halves.next() {
            None if is_pair => Some(self.value()?),
            value => value.map(OsStr::to_owned),
        };
        Ok(value.map(|value| ([OsStr::new(prefix), name].into_iter().collect(), value)))
    }
}

/// The options that each program of a job has for itself.
#[derive(Default, Debug)]
pub(crate) struct ProgramOptions {
    pub variables: Vec<Variable>,
    pub directory: Option<PathBuf>,
    /// Comma-separated hosts, one entry for each time that the option is given.
    pub hosts: Vec<String>,
    pub ntasks: Option<String>,
    /// `-c`: ranks for Open MPI, cores for dc.
    pub c_value: Option<String>,
}

impl ProgramOptions {
    /// Returns whether the option is one of these.
    pub(crate) fn take(&mut self, option: &mut GivenOption<'_>) -> Result<bool, LauncherOptionError> {
        match option.name {
            "env" => self.variables.extend(option.variable("", true)?),
            "x" => self.variables.extend(option.variable("", false)?),
            "wdir" | "wd" => self.directory = Some(option.value()?.into()),
            "host" | "H" => self.hosts.push(option.text_value()?),
            "n" | "np" => self.ntasks = Some(option.text_value()?),
            "c" => self.c_value = Some(option.text_value()?),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

#[derive(Default, Debug)]
pub(crate) struct JobWideOptions {
    pub variables: Vec<Variable>,
    /// Comma-separated hosts, one entry for each time that the option is given.
    pub hosts: Vec<String>,
    pub agent: Option<String>,
    /// `-launcher fork`: all ranks run on this machine.
    pub is_forked: bool,
    /// The directory of an MPI's installation.
    pub prefix: Option<PathBuf>,
    /// Whether an option is one that only MPICH's Hydra has.
    pub is_hydras: bool,
    /// `-N`: ranks per node for Open MPI, nodes for dc.
    pub nodes: Option<String>,
    pub map_by: MapBy,
    /// The binding, spelled as dcrun's `--bind` takes it.
    pub bind_to: Option<String>,
    pub reports_bindings: bool,
    pub timeout: Option<String>,
}

impl JobWideOptions {
    /// Returns whether the option is one of these. Only variables may be set after the first program.
    pub(crate) fn take(
        &mut self,
        option: &mut GivenOption<'_>,
        is_first: bool,
    ) -> Result<bool, LauncherOptionError> {
        let name = option.name;
        match name {
            "genv" => self.variables.extend(option.variable("", true)?),
            "mca" | "gmca" => self.variables.extend(option.variable("OMPI_MCA_", true)?),
            _ if !self.take_placement(option)? => return Ok(false),
            _ if is_first => {}
            _ => {
                return Err(invalid(
                    option.text,
                    "it is for the whole job: give it before the first program",
                ));
            }
        }
        Ok(true)
    }

    fn take_placement(&mut self, option: &mut GivenOption<'_>) -> Result<bool, LauncherOptionError> {
        let (text, map_by) = (option.text, &mut self.map_by);
        self.is_hydras |= matches!(option.name, "f" | "hosts" | "hostlist" | "ppn" | "perhost");
        match option.name {
            "hosts" | "hostlist" => self.hosts.push(option.text_value()?),
            "agent" | "launcher-exec" => self.agent = Some(option.text_value()?),
            "launcher" => match option.text_value()?.as_str() {
                "ssh" => {}
                "fork" => self.is_forked = true,
                other => {
                    return Err(invalid(format!("{text} {other}"), "--agent names another command than ssh"));
                }
            },
            "prefix" => self.prefix = Some(option.value()?.into()),
            "N" => self.nodes = Some(option.text_value()?),
            "ppn" | "perhost" | "npernode" | "ntasks-per-node" => {
                map_by.set_ranks_each(text, &option.text_value()?, MapUnit::Node)?
            }
            "pernode" => map_by.set_ranks_each(text, "1", MapUnit::Node)?,
            "npersocket" => map_by.parse(&format!("ppr:{}:socket", option.text_value()?))?,
            "map-by" => map_by.parse(&option.text_value()?)?,
            "bynode" | "byslot" | "bycore" => map_by.parse(&option.name["by".len()..])?,
            "nooversubscribe" => map_by.forbids_oversubscription = true,
            "bind-to" => self.bind_to = Some(translate_bind_to(&option.text_value()?)),
            "bind-to-core" | "bind-to-socket" => {
                self.bind_to = Some(option.name["bind-to-".len()..].to_owned())
            }
            "report-bindings" => self.reports_bindings = true,
            "timeout" => self.timeout = Some(option.text_value()?),
            _ => return Ok(false),
        }
        Ok(true)
    }
}
