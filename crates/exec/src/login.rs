//! The control group of a user's ssh logins to one job: `dc-UUID.UID.login`. It belongs to root, so the user cannot
//! change its limits, and is in the group of the job's script, if that limits memory. The UUID is dcd's choice.

use crate::account::JobUserAccount;
use crate::cgroup::{JobCgroupParent, read_cgroup_file, write_cgroup_file};
use crate::config::DcExecConfig;
use crate::devices::{DeviceAccess, set_device_access};
use crate::directory::JobsRootDir;
use crate::kill::kill_cgroup_processes;
use crate::request::DcExecRequest;
use crate::script_cgroup::{open_script_cgroup, parse_script_limit, set_memory_limit};
use crate::stage::{DcExecRefusal, Stage};
use nix::errno::Errno;
use std::fmt;
use std::os::fd::OwnedFd;

pub const LOGIN_CGROUP_SUFFIX: &str = ".login";
/// How often a group is created at most, while others remove the script's for being empty.
const CREATE_TRIES_MAX: usize = 8;

/// The limits of ssh logins, written `CPUS;DEVICES;[GROUP/]BYTES` in a request.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LoginLimits {
    /// A list such as `0-3,8`; empty: all.
    pub cpus: String,
    pub devices: Vec<DeviceAccess>,
    /// The group of the script whose memory the logins share.
    pub script: Option<String>,
    /// 0: no limit.
    pub mem_bytes: u64,
}

impl fmt::Display for LoginLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{};{};", self.cpus, DeviceAccess::format_list(&self.devices))?;
        self.script.iter().try_for_each(|script| write!(f, "{script}/"))?;
        write!(f, "{}", self.mem_bytes)
    }
}

impl LoginLimits {
    /// Parses exactly what `Display` writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (cpus, rest) = text.split_once(';')?;
        let (devices, memory) = rest.split_once(';')?;
        let (script, mem_bytes) = match parse_script_limit(memory) {
            Some((script, bytes)) => (Some(script.to_owned()), bytes),
            None => (None, memory.parse().ok()?),
        };
        let devices = DeviceAccess::parse_list(devices).unwrap_or_default();
        let limits = Self { cpus: cpus.to_owned(), devices, script, mem_bytes };
        let is_list = cpus.bytes().all(|byte| byte.is_ascii_digit() || b",-".contains(&byte));
        (is_list && limits.to_string() == text).then_some(limits)
    }

    /// Sets those of the limits for which the group's hierarchy has a controller.
    fn apply(&self, parent: &JobCgroupParent, group: &OwnedFd) -> nix::Result<()> {
        let set = |file: &str, value: &str| match write_cgroup_file(group, file, value) {
            Err(Errno::ENOENT) => Ok(()),
            written => written,
        };
        if !self.cpus.is_empty() {
            set("cpuset.cpus", &self.cpus)?;
        }
        if self.mem_bytes > 0 {
            set_memory_limit(parent.is_v2, self.mem_bytes, set)?;
        }
        if !self.devices.is_empty() && (parent.is_v2 || read_cgroup_file(group, "devices.list").is_ok()) {
            set_device_access(group, parent.is_v2, &self.devices)?;
        }
        Ok(())
    }
}

/// Creates the group of logins in each hierarchy, unless it exists, and sets its limits.
pub fn prepare_login_cgroup(
    config: &DcExecConfig,
    request: &DcExecRequest,
    caller: u32,
) -> Result<(), DcExecRefusal> {
    let limits = LoginLimits::parse(&request.name).unwrap_or_default();
    for parent in JobCgroupParent::open(config, caller)? {
        let create = || {
            let script = limits.script.as_deref();
            let script =
                script.map(|name| open_script_cgroup(&parent, (name, limits.mem_bytes), request.uid));
            let script = script.transpose()?.flatten();
            parent.create(script.as_ref().unwrap_or(&parent.fd), &request.cgroup_name(), 0)
        };
        let group = match parent.find(request)? {
            Some(group) => Ok(group),
            None => (1..CREATE_TRIES_MAX).fold(create(), |result, _| result.or_else(|_| create())),
        };
        group
            .and_then(|group| limits.apply(&parent, &group))
            .map_err(DcExecRefusal::from_errno(Stage::Cgroup, "cannot limit ssh logins"))?;
    }
    Ok(())
}

/// Kills the processes of logins and removes their group. The user kills, so that sshd's process of root's can close
/// its session; it ends with its child.
pub fn end_logins(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
    caller: u32,
) -> Result<(), DcExecRefusal> {
    let jobs = JobsRootDir::open(config, caller)?;
    for parent in JobCgroupParent::open(config, caller)? {
        if let Some(group) = parent.find(request)? {
            // What sudo has started is left. The removal fails until that has died, and dcd asks again.
            kill_cgroup_processes(config, user, &group)
                .or_else(|refused| write_cgroup_file(&group, "cgroup.kill", "1").map_err(|_| refused))?;
        }
        parent.remove(request, &jobs)?.iter().for_each(|script| parent.remove_if_unused(script, &jobs));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_accept_only_canonical_form() {
        for text in [";;0", "0-3,8;+195:0-195:1;1024", "1;;dc-a.0.1.script/5"] {
            assert_eq!(LoginLimits::parse(text).unwrap().to_string(), text);
        }
        for text in ["", ";;", "a;;0", ";x;0", ";;00", ";;0;", ";;../5", ";;dc-a/5", "1\n;;0", ";;-1"] {
            assert_eq!(LoginLimits::parse(text), None, "{text:?}");
        }
    }
}
