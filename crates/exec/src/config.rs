//! The configuration, /etc/dc/exec.conf: lines of `key = value`. This parser only turns bytes into values. Nothing is
//! guessed: an unknown or missing key rejects the whole file, and so does a repeated one other than `root_hook`.

use nix::sys::resource::Resource;
use std::fmt;
use std::path::{Component, Path, PathBuf};

/// The path of dc-exec's configuration file. No option and no variable can name another one.
pub const CONFIG_PATH: &str = "/etc/dc/exec.conf";
pub const CONFIG_BYTES_MAX: usize = 64 << 10;
/// The default lowest user id that may run jobs: those below are the system's own accounts.
const DEFAULT_UID_MIN: u32 = 1000;

/// A user or a group as written in exec.conf: by name or by number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NameOrId {
    Id(u32),
    Name(String),
}

/// A resource limit (rlimit) that dc-exec sets for the starter, as both soft and hard limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StarterResourceLimit {
    pub resource: Resource,
    /// `u64::MAX` means unlimited.
    pub max: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DcExecConfig {
    pub caller: NameOrId,
    pub starter: PathBuf,
    /// The directory that holds all jobs' directories.
    pub jobs: PathBuf,
    pub uid_min: u32,
    pub allow_users: Option<Vec<NameOrId>>,
    /// If set, only members of these groups may run jobs.
    pub allow_groups: Option<Vec<NameOrId>>,
    /// These users may not run jobs.
    pub deny_users: Vec<NameOrId>,
    /// Members of these groups may not run jobs.
    pub deny_groups: Vec<NameOrId>,
    /// Whether jobs are barred from gaining privileges through setuid programs.
    pub no_new_privs: bool,
    /// Where each job gets a control group (version 2).
    pub cgroup: Option<PathBuf>,
    /// Where each job gets a control group in hierarchies of version 1.
    pub cgroups_v1: Vec<PathBuf>,
    /// Where dcd tells PAM's steps whether a user has a job.
    pub ssh_socket: Option<PathBuf>,
    /// Resource limits, set before root's rights are dropped.
    pub limits: Vec<StarterResourceLimit>,
    /// The programs, directories and patterns of hooks that run as root.
    pub root_hooks: Vec<PathBuf>,
    /// The most processes and threads of a job, if the file says so.
    pub processes: Option<u64>,
    /// The directories of which each job gets its own.
    pub private_dirs: Vec<PathBuf>,
}

/// An error in exec.conf, with its line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DcExecConfigError {
    /// The line number, from 1; 0 means the file as a whole.
    pub line: usize,
    pub why: String,
}

impl fmt::Display for DcExecConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{CONFIG_PATH}: {}", self.why),
            line => write!(f, "{CONFIG_PATH}, line {line}: {}", self.why),
        }
    }
}

impl std::error::Error for DcExecConfigError {}

const CONFIG_KEYS: [&str; 14] = [
    "processes",
    "private",
    "caller",
    "starter",
    "jobs",
    "ssh_socket",
    "uid_min",
    "allow_users",
    "allow_groups",
    "deny_users",
    "deny_groups",
    "no_new_privs",
    "cgroup",
    "cgroups_v1",
];

const RLIMIT_CONFIG_KEYS: [(&str, Resource); 10] = [
    ("limit.as", Resource::RLIMIT_AS),
    ("limit.core", Resource::RLIMIT_CORE),
    ("limit.cpu", Resource::RLIMIT_CPU),
    ("limit.data", Resource::RLIMIT_DATA),
    ("limit.fsize", Resource::RLIMIT_FSIZE),
    ("limit.memlock", Resource::RLIMIT_MEMLOCK),
    ("limit.nofile", Resource::RLIMIT_NOFILE),
    ("limit.nproc", Resource::RLIMIT_NPROC),
    ("limit.rtprio", Resource::RLIMIT_RTPRIO),
    ("limit.stack", Resource::RLIMIT_STACK),
];

impl DcExecConfig {
    /// The configuration as dcd sees it. dc-exec itself checks the file's owner too.
    #[must_use]
    pub fn installed() -> Option<Self> {
        Self::parse(&std::fs::read(CONFIG_PATH).ok()?).ok()
    }

    /// Parses the content of exec.conf.
    pub fn parse(bytes: &[u8]) -> Result<Self, DcExecConfigError> {
        let whole = |why: &str| DcExecConfigError { line: 0, why: why.to_owned() };
        if bytes.len() > CONFIG_BYTES_MAX {
            return Err(whole("longer than 64 KiB"));
        }
        let text = std::str::from_utf8(bytes).map_err(|_| whole("not text"))?;
        if !text.is_empty() && !text.ends_with('\n') {
            return Err(whole("the last line has no newline: the file may be truncated"));
        }
        let mut given: Vec<(&str, &str, usize)> = Vec::new();
        let mut root_hooks = Vec::new();
        for (line, text) in (1..).zip(text.lines()) {
            let at = |why: String| DcExecConfigError { line, why };
            if text.chars().any(|c| c.is_control() || !c.is_ascii()) {
                return Err(at("characters other than printable ASCII".into()));
            }
            if text.trim().is_empty() || text.trim_start().starts_with('#') {
                continue;
            }
            let (key, value) = text.split_once('=').ok_or_else(|| at("not KEY = VALUE".into()))?;
            let (key, value) = (key.trim(), value.trim());
            if key == "root_hook" {
                root_hooks.push(parse_path((value, line))?);
                continue;
            }
            if !CONFIG_KEYS.contains(&key) && !RLIMIT_CONFIG_KEYS.iter().any(|(name, _)| *name == key) {
                return Err(at(format!("key {key:?} is not known")));
            }
            if given.iter().any(|(other, ..)| *other == key) {
                return Err(at(format!("{key} is set twice")));
            }
            given.push((key, value, line));
        }
        let value =
            |key: &str| given.iter().find(|(other, ..)| *other == key).map(|(_, v, line)| (*v, *line));
        let must = |key: &str| value(key).ok_or_else(|| whole(&format!("{key} is missing")));
        let list = |key: &str| value(key).map(parse_list).transpose();
        let mut limits = Vec::new();
        for (name, resource) in RLIMIT_CONFIG_KEYS {
            if let Some(value) = value(name) {
                limits.push(StarterResourceLimit { resource, max: parse_limit(value)? });
            }
        }
        let jobs = parse_path(must("jobs")?)?;
        Ok(Self {
            caller: parse_name_or_id(must("caller")?)?,
            starter: parse_path(must("starter")?)?,
            ssh_socket: value("ssh_socket").map(parse_path).transpose()?,
            uid_min: value("uid_min").map_or(Ok(DEFAULT_UID_MIN), parse_uid_min)?,
            allow_users: list("allow_users")?,
            allow_groups: list("allow_groups")?,
            deny_users: list("deny_users")?.unwrap_or_default(),
            deny_groups: list("deny_groups")?.unwrap_or_default(),
            no_new_privs: value("no_new_privs").map_or(Ok(true), parse_yes_no)?,
            cgroup: match value("cgroup") {
                None | Some(("none", _)) => None,
                Some(value) => Some(parse_path(value)?),
            },
            cgroups_v1: parse_paths(value("cgroups_v1").unwrap_or_default())?,
            private_dirs: parse_private_dirs(value("private").unwrap_or_default(), &jobs)?,
            processes: value("processes").map(parse_processes).transpose()?,
            jobs,
            limits,
            root_hooks,
        })
    }
}

type ExecConfValue<'a> = (&'a str, usize);

fn parse_private_dirs(
    value: ExecConfValue<'_>,
    jobs: &std::path::Path,
) -> Result<Vec<PathBuf>, DcExecConfigError> {
    let dirs = parse_paths(value)?;
    for dir in &dirs {
        let hidden = dirs.iter().filter(|other| other.starts_with(dir));
        if jobs.starts_with(dir) || hidden.count() > 1 {
            let why = format!("{} would hide the directory of jobs or another private one", dir.display());
            return Err(line_error(value.1, why));
        }
    }
    Ok(dirs)
}

fn parse_processes(value: ExecConfValue<'_>) -> Result<u64, DcExecConfigError> {
    /// The threads of a job's starter count too.
    const PROCESSES_MIN: u64 = 32;
    let most = parse_limit(value)?;
    if most < PROCESSES_MIN {
        return Err(line_error(value.1, format!("a job needs at least {PROCESSES_MIN} processes")));
    }
    Ok(most)
}

fn line_error(line: usize, why: impl Into<String>) -> DcExecConfigError {
    DcExecConfigError { line, why: why.into() }
}

/// Parses a plain decimal number: no sign, no leading zero.
fn parse_number<T: std::str::FromStr + ToString>(
    (text, line): ExecConfValue<'_>,
) -> Result<T, DcExecConfigError> {
    let number = text.parse::<T>().ok().filter(|number| number.to_string() == text);
    number.ok_or_else(|| line_error(line, format!("{text:?} is not a number in the allowed range")))
}

fn parse_name_or_id((text, line): ExecConfValue<'_>) -> Result<NameOrId, DcExecConfigError> {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return parse_number((text, line)).map(NameOrId::Id);
    }
    let is_name = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@+$".contains(&byte));
    if text.is_empty() || text.len() > 64 || text.starts_with('-') || !is_name {
        return Err(line_error(line, format!("{text:?} is not a valid user or group name")));
    }
    Ok(NameOrId::Name(text.to_owned()))
}

/// Parses a list of user or group names and numbers, separated by blanks; at least one, so that a list cannot be empty
/// by mistake.
fn parse_list((text, line): ExecConfValue<'_>) -> Result<Vec<NameOrId>, DcExecConfigError> {
    if text.is_empty() {
        return Err(line_error(line, "the list is empty: leave the line out"));
    }
    text.split_ascii_whitespace().map(|word| parse_name_or_id((word, line))).collect()
}

/// Parses an absolute path without `.`, `..` or doubled slashes.
fn parse_path((text, line): ExecConfValue<'_>) -> Result<PathBuf, DcExecConfigError> {
    let path = Path::new(text);
    let plain = path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)));
    let rebuilt: PathBuf = path.components().collect();
    if !path.is_absolute() || !plain || rebuilt.as_os_str() != text || text.len() > 1024 || text == "/" {
        return Err(line_error(line, format!("{text:?} is not a plain absolute path")));
    }
    Ok(path.to_owned())
}

fn parse_paths((text, line): ExecConfValue<'_>) -> Result<Vec<PathBuf>, DcExecConfigError> {
    text.split_ascii_whitespace().map(|word| parse_path((word, line))).collect()
}

fn parse_uid_min(value: ExecConfValue<'_>) -> Result<u32, DcExecConfigError> {
    match parse_number(value)? {
        0 => Err(line_error(value.1, "root never runs a job: 1 is the least")),
        uid => Ok(uid),
    }
}

fn parse_yes_no((text, line): ExecConfValue<'_>) -> Result<bool, DcExecConfigError> {
    match text {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err(line_error(line, format!("{text:?} is neither yes nor no"))),
    }
}

fn parse_limit(value: ExecConfValue<'_>) -> Result<u64, DcExecConfigError> {
    if value.0 == "unlimited" { Ok(u64::MAX) } else { parse_number(value) }
}

#[cfg(test)]
#[path = "config_tests.rs"]
mod tests;
