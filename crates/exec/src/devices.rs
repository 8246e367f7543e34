//! Keeps the processes of a control group from opening character devices: GPUs that belong to other jobs.

use crate::cgroup::{JobCgroupParent, delegate_cgroup, read_cgroup_file, write_cgroup_file};
use crate::config::DcExecConfig;
use crate::request::DcExecRequest;
use crate::script_cgroup::split_script_cgroup;
use crate::stage::{DcExecRefusal, Stage};
use crate::syscalls::{BpfCommand, bpf, bpf_fd};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_CGROUP_DEVICE: u32 = 6;
/// The BPF attach flag with which the programs of all enclosing cgroups apply too, and only root can detach one.
const ALLOW_MULTI: u32 = 2;
const DEVICE_CHAR: i32 = 2;
/// The maximum number of BPF programs of one type on a cgroup.
const BPF_PROGRAMS_MAX: usize = 64;
/// The files with which a starter limits the memory of a task.
const MEMORY_LIMIT_FILES: [&str; 4] =
    ["memory.max", "memory.swap.max", "memory.limit_in_bytes", "memory.memsw.limit_in_bytes"];

/// A character device, and whether a job may open it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeviceAccess {
    pub is_allowed: bool,
    pub major: u32,
    pub minor: u32,
}

impl DeviceAccess {
    /// Formats a list of allowed (`+`) and denied (`-`) devices as in a request to dc-exec: `+195:0-195:1`.
    #[must_use]
    pub fn format_list(list: &[Self]) -> String {
        list.iter()
            .map(|it| format!("{}{}:{}", if it.is_allowed { '+' } else { '-' }, it.major, it.minor))
            .collect()
    }

    /// Parses exactly what [`DeviceAccess::format_list`] writes for a non-empty list.
    #[must_use]
    pub fn parse_list(text: &str) -> Option<Vec<Self>> {
        let one = |(sign, numbers): (&str, &str)| {
            let (major, minor) = numbers.split_once(':')?;
            Some(Self { is_allowed: sign == "+", major: major.parse().ok()?, minor: minor.parse().ok()? })
        };
        let list = text.matches(['+', '-']).zip(text.split(['+', '-']).skip(1)).map(one);
        list.collect::<Option<Vec<_>>>().filter(|list| !list.is_empty() && Self::format_list(list) == text)
    }
}

/// Parses `[GROUP/]LIST` in a request, where GROUP is that of one task of an array.
pub fn parse_device_request(text: &str) -> Option<(Option<&str>, Vec<DeviceAccess>)> {
    let (task, list) = split_script_cgroup(text).unzip();
    Some((task, DeviceAccess::parse_list(list.unwrap_or(text))?))
}

/// Sets the access of a job to the request's devices, or creates the cgroup of one of its tasks with that access.
pub fn restrict_devices(
    config: &DcExecConfig,
    request: &DcExecRequest,
    caller: u32,
) -> Result<(), DcExecRefusal> {
    let (task, list) = parse_device_request(&request.name).unwrap_or_default();
    let failed = || DcExecRefusal::from_errno(Stage::Cgroup, "cannot restrict devices");
    let mut result = Err(DcExecRefusal::by_policy(
        Stage::Cgroup,
        "the job has none for devices: check cgroup or cgroups_v1 in exec.conf",
    ));
    let parents = JobCgroupParent::open(config, caller)?;
    for parent in parents.iter().filter(|it| it.is_v2 || read_cgroup_file(&it.fd, "devices.list").is_ok()) {
        let Some(mut group) = parent.find(request)? else { continue };
        if let Some(task) = task {
            group = parent.create(&group, task, request.uid).map_err(failed())?;
            delegate_cgroup(&group, &MEMORY_LIMIT_FILES, request.uid.into(), None).map_err(failed())?;
        }
        // One hierarchy is enough to deny a device.
        result = result.or(set_device_access(&group, parent.is_v2, &list).map_err(failed()));
    }
    result
}

pub fn set_device_access(group: &OwnedFd, is_v2: bool, list: &[DeviceAccess]) -> nix::Result<()> {
    if is_v2 {
        let denied: Vec<_> = list.iter().filter(|it| !it.is_allowed).map(|it| (it.major, it.minor)).collect();
        return deny_devices(group.as_fd(), &denied);
    }
    list.iter().try_for_each(|DeviceAccess { is_allowed, major, minor }| {
        let file = if *is_allowed { "devices.allow" } else { "devices.deny" };
        write_cgroup_file(group, file, format!("c {major}:{minor} rwm"))
    })
}

/// Denies exactly these devices, by major and minor number, to a cgroup of version 2 and all below it. Needs root.
pub fn deny_devices(group: BorrowedFd<'_>, denied: &[(u32, u32)]) -> nix::Result<()> {
    let (group, code, mut ids) =
        (group.as_raw_fd() as u32, device_filter_program(denied), [0_u32; BPF_PROGRAMS_MAX]);
    let [low, high] = split_address(ids.as_mut_ptr().expose_provenance());
    let mut query = [group, ATTACH_CGROUP_DEVICE, 0, 0, low, high, BPF_PROGRAMS_MAX as u32];
    bpf(BpfCommand::Query, &mut query)?;
    let ([low, high], [license_low, license_high]) = (
        split_address(code.as_ptr().expose_provenance()),
        split_address(c"MIT".as_ptr().expose_provenance()),
    );
    let new = bpf_fd(
        BpfCommand::Load,
        &mut [PROG_TYPE_CGROUP_DEVICE, code.len() as u32, low, high, license_low, license_high],
    )?;
    // The new program is attached before the old ones are detached, so there is no moment without a restriction.
    bpf(BpfCommand::Attach, &mut [group, new.as_raw_fd() as u32, ATTACH_CGROUP_DEVICE, ALLOW_MULTI])?;
    for id in ids.into_iter().take(query[6] as usize) {
        let old = bpf_fd(BpfCommand::FdById, &mut [id])?;
        bpf(BpfCommand::Detach, &mut [group, old.as_raw_fd() as u32, ATTACH_CGROUP_DEVICE])?;
    }
    Ok(())
}

/// Splits an address into the two 32-bit words of a 64-bit field of `bpf_attr`.
fn split_address(address: usize) -> [u32; 2] {
    let (low, high) = (address as u32, (address as u64 >> 32) as u32);
    if cfg!(target_endian = "little") { [low, high] } else { [high, low] }
}

/// The kernel's `struct bpf_insn`.
#[repr(C)]
struct BpfInstruction {
    code: u8,
    registers: u8,
    offset: i16,
    value: i32,
}

/// Builds the BPF program that denies these character devices. It gets the kind of access, the major and the minor
/// number, and returns 1 to allow it.
fn device_filter_program(denied: &[(u32, u32)]) -> Vec<BpfInstruction> {
    let instruction = |code, to: u8, from: u8, offset, value| {
        let registers = if cfg!(target_endian = "little") { from << 4 | to } else { to << 4 | from };
        BpfInstruction { code, registers, offset, value }
    };
    let (load, and, skip_unless, set, exit) = (0x61, 0x57, 0x55, 0xb7, 0x95);
    let mut code = vec![
        instruction(load, 2, 1, 0, 0),
        instruction(and, 2, 0, 0, 0xffff),
        instruction(load, 3, 1, 4, 0),
        instruction(load, 4, 1, 8, 0),
    ];
    for (major, minor) in denied {
        code.extend([
            instruction(skip_unless, 2, 0, 4, DEVICE_CHAR),
            instruction(skip_unless, 3, 0, 3, *major as i32),
            instruction(skip_unless, 4, 0, 2, *minor as i32),
            instruction(set, 0, 0, 0, 0),
            instruction(exit, 0, 0, 0, 0),
        ]);
    }
    code.extend([instruction(set, 0, 0, 0, 1), instruction(exit, 0, 0, 0, 0)]);
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_list_accepts_only_canonical_form() {
        let list = [
            DeviceAccess { is_allowed: true, major: 195, minor: 0 },
            DeviceAccess { is_allowed: false, major: 1, minor: 7 },
        ];
        assert_eq!(DeviceAccess::parse_list("+195:0-1:7").unwrap(), list);
        for text in ["", "+", "1:7", "x+1:7", "+1:07", "+1:7 ", "+1", "+1:7:1", "+-1:7", "+1:4294967296"] {
            assert_eq!(DeviceAccess::parse_list(text), None, "{text:?}");
        }
    }
}
