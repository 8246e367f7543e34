//! A job's control group: root creates it below the configured one, delegates it to the user, and enters it
//! before any right is dropped. The starter makes groups of its own in it; none of the job's processes can
//! leave it.

use crate::account::JobUserAccount;
use crate::config::DcExecConfig;
use crate::directory::open_beneath;
use crate::request::DcExecRequest;
use crate::stage::{DcExecRefusal, Stage};
use crate::trusted::{self, TrustedFileKind, TrustedOwners};
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::{Mode, fchmod, fstat, mkdirat};
use nix::sys::statfs::{CGROUP_SUPER_MAGIC, CGROUP2_SUPER_MAGIC, fstatfs};
use nix::unistd::{Pid, UnlinkatFlags, fchown, read, unlinkat, write};
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The files of a delegated cgroup that the user must be able to write to create cgroups below it.
const DELEGATED_CGROUP_FILES: [&str; 3] = ["cgroup.procs", "cgroup.threads", "cgroup.subtree_control"];
/// Maximum depth of nested cgroups below a job's that are listed or removed.
const CGROUP_DEPTH_MAX: usize = 32;

/// The opened parent of all jobs' cgroups in one hierarchy.
#[derive(Debug)]
pub struct JobCgroupParent {
    fd: OwnedFd,
    pub is_v2: bool,
}

impl JobCgroupParent {
    /// Opens the configured parent cgroups, one for each hierarchy. They may belong to dcd's user, because systemd
    /// delegates them to dcd.
    pub fn open(config: &DcExecConfig, caller: u32) -> Result<Vec<Self>, DcExecRefusal> {
        let v2 = config.cgroup.iter().map(|path| (path, 2, CGROUP2_SUPER_MAGIC));
        let v1 = config.cgroups_v1.iter().map(|path| (path, 1, CGROUP_SUPER_MAGIC));
        let mut all = Vec::new();
        for (path, version, magic) in v2.chain(v1) {
            let owners = TrustedOwners { parent_owner: caller, file_owner: caller };
            let fd = trusted::open(path, TrustedFileKind::Directory, owners, Stage::Cgroup)?;
            let system =
                fstatfs(&fd).map_err(DcExecRefusal::from_errno(Stage::Cgroup, path.display().to_string()))?;
            if system.filesystem_type() != magic {
                let why = format!("{} is not a control group of version {version}", path.display());
                return Err(DcExecRefusal::by_policy(Stage::Cgroup, why));
            }
            all.push(Self { fd, is_v2: version == 2 });
        }
        Ok(all)
    }

    /// Moves this process into the job's cgroup, creating it if missing.
    ///
    /// # Errors
    /// When the cgroup cannot be created, delegated or entered, or is another user's.
    pub fn enter(&self, request: &DcExecRequest, user: &JobUserAccount) -> Result<(), DcExecRefusal> {
        let name = cgroup_name(request);
        let refusal = |what: &str| DcExecRefusal::from_errno(Stage::Cgroup, format!("cannot {what} {name}"));
        // A dead starter may have created child cgroups, and a v2 cgroup with children takes no process.
        let is_empty = |group: OwnedFd| {
            read_cgroup_file(&group, "cgroup.events").is_ok_and(|text| text.starts_with(b"populated 0"))
        };
        if self.find(request)?.is_some_and(is_empty) {
            self.remove(request)?;
        }
        match mkdirat(&self.fd, name.as_str(), Mode::from_bits_truncate(0o755)) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(errno) => return Err(refusal("make")(errno)),
        }
        let group = open_beneath(self.fd.as_fd(), name.as_str(), OFlag::O_RDONLY | OFlag::O_DIRECTORY)
            .map_err(refusal("open"))?;
        let owner = fstat(&group).map_err(refusal("look at"))?.st_uid;
        if owner != 0 && owner != user.uid.as_raw() {
            return Err(DcExecRefusal::by_policy(Stage::Cgroup, format!("{name} belongs to user {owner}")));
        }
        fchmod(&group, Mode::from_bits_truncate(0o755)).map_err(refusal("chmod"))?;
        fchown(&group, Some(user.uid), Some(user.gid)).map_err(refusal("delegate"))?;
        for file in DELEGATED_CGROUP_FILES {
            match open_beneath(group.as_fd(), file, OFlag::O_WRONLY) {
                Ok(file) => fchown(&file, Some(user.uid), Some(user.gid)).map_err(refusal("delegate"))?,
                // Some kernels lack some of these files.
                Err(Errno::ENOENT) => {}
                Err(errno) => return Err(refusal("delegate")(errno)),
            }
        }
        // A new cpuset of version 1 has no CPUs and no memory.
        for file in ["cpuset.cpus", "cpuset.mems"].into_iter().filter(|_| !self.is_v2) {
            let copied = read_cgroup_file(&self.fd, file)
                .and_then(|all| write(open_beneath(group.as_fd(), file, OFlag::O_WRONLY)?, &all));
            match copied {
                Ok(_) | Err(Errno::ENOENT) => {}
                Err(errno) => return Err(refusal("set up")(errno)),
            }
        }
        let processes =
            open_beneath(group.as_fd(), "cgroup.procs", OFlag::O_WRONLY).map_err(refusal("enter"))?;
        write(&processes, b"0").map(drop).map_err(refusal("enter"))
    }

    /// Opens the job's cgroup, if there is one and it belongs to the job's user.
    pub fn find(&self, request: &DcExecRequest) -> Result<Option<OwnedFd>, DcExecRefusal> {
        let name = cgroup_name(request);
        let refusal = |what: &str| DcExecRefusal::from_errno(Stage::Cgroup, format!("cannot {what} {name}"));
        match open_beneath(self.fd.as_fd(), name.as_str(), OFlag::O_RDONLY | OFlag::O_DIRECTORY) {
            Ok(group) => {
                let owner = fstat(&group).map_err(refusal("look at"))?.st_uid;
                Ok((owner == request.uid).then_some(group))
            }
            Err(Errno::ENOENT) => Ok(None),
            Err(errno) => Err(refusal("open")(errno)),
        }
    }

    /// Removes the job's cgroup, in which nothing may run any more.
    pub fn remove(&self, request: &DcExecRequest) -> Result<(), DcExecRefusal> {
        let Some(group) = self.find(request)? else { return Ok(()) };
        let name = cgroup_name(request);
        let all =
            remove_child_cgroups(group, 0).and_then(|()| remove_cgroup_dir(self.fd.as_fd(), name.as_str()));
        all.map_err(DcExecRefusal::from_errno(
            Stage::Cgroup,
            format!("cannot remove {name}: what runs in it must end first"),
        ))
    }
}

/// Lists the processes of a cgroup, and of all cgroups below it.
pub fn cgroup_processes(group: &OwnedFd, depth: usize) -> nix::Result<Vec<Pid>> {
    let mut list = String::new();
    // A threaded group lists none, and a group may vanish meanwhile.
    if let Ok(file) = open_beneath(group.as_fd(), "cgroup.procs", OFlag::O_RDONLY) {
        let _ = File::from(file).read_to_string(&mut list);
    }
    let pids = list.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 1);
    let mut pids: Vec<Pid> = pids.map(Pid::from_raw).collect();
    for entry in Dir::openat(group, ".", OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())?.iter() {
        let name = entry?.file_name().to_owned();
        if [&b"."[..], b".."].contains(&name.as_bytes()) {
            continue;
        }
        match open_beneath(group.as_fd(), name.as_c_str(), OFlag::O_RDONLY | OFlag::O_DIRECTORY) {
            Ok(_) if depth == CGROUP_DEPTH_MAX => return Err(Errno::ELOOP),
            Ok(below) => pids.extend(cgroup_processes(&below, depth + 1)?),
            Err(Errno::ENOTDIR | Errno::ENOENT) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(pids)
}

/// Reads a short control file of a cgroup.
fn read_cgroup_file(group: &OwnedFd, file: &str) -> nix::Result<Vec<u8>> {
    let mut bytes = vec![0; 1 << 16];
    let count = read(open_beneath(group.as_fd(), file, OFlag::O_RDONLY)?, &mut bytes)?;
    bytes.truncate(count);
    Ok(bytes)
}

fn cgroup_name(request: &DcExecRequest) -> String {
    format!("dc-{}", request.job_uuid_text())
}

fn remove_child_cgroups(group: OwnedFd, depth: usize) -> nix::Result<()> {
    if depth > CGROUP_DEPTH_MAX {
        return Err(Errno::ELOOP);
    }
    let mut listing = Dir::from_fd(group.try_clone().map_err(|_| Errno::EMFILE)?)?;
    for entry in listing.iter() {
        let name = entry?.file_name().to_owned();
        if name.as_bytes().starts_with(b".") {
            continue;
        }
        match open_beneath(group.as_fd(), name.as_c_str(), OFlag::O_RDONLY | OFlag::O_DIRECTORY) {
            Ok(below) => {
                remove_child_cgroups(below, depth + 1)?;
                remove_cgroup_dir(group.as_fd(), name.as_c_str())?;
            }
            Err(Errno::ENOTDIR | Errno::ENOENT) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

fn remove_cgroup_dir<P: ?Sized + nix::NixPath>(within: BorrowedFd<'_>, name: &P) -> nix::Result<()> {
    match unlinkat(within, name, UnlinkatFlags::RemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(errno) => Err(errno),
    }
}
