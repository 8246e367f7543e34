//! A job's control group: root creates it below the configured one, delegates it to the user, and enters it
//! before any right is dropped. The starter makes groups of its own in it; none of the job's processes can
//! leave it. A step's group is in that of its script, if that limits memory.

use crate::account::JobUserAccount;
use crate::config::DcExecConfig;
use crate::directory::{JobsRootDir, open_beneath};
use crate::request::{DcExecRequest, DcExecVerb};
use crate::script_cgroup::{
    has_job_directory, holds_step, open_script_cgroup, parse_script_limit, script_cgroup_paths,
};
use crate::stage::{DcExecRefusal, Stage};
use crate::trusted::{self, TrustedFileKind, TrustedOwners};
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::{Mode, fchmod, fstat, mkdirat};
use nix::sys::statfs::{CGROUP_SUPER_MAGIC, CGROUP2_SUPER_MAGIC, fstatfs};
use nix::unistd::{Gid, Pid, Uid, UnlinkatFlags, fchown, read, unlinkat, write};
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The name of the cgroup v2 subgroup that holds dc's own processes, beside the ranks' subgroups. It is needed because
/// a v2 group with processes cannot limit its subgroups.
pub const MAIN_LEAF_CGROUP_NAME: &str = "dc-main";
pub const SUBTREE_CONTROL_FILE: &str = "cgroup.subtree_control";
/// How often a step's cgroup is created at most, while others remove the script's for being empty.
const ENTER_TRIES_MAX: usize = 8;
/// The files of a delegated cgroup that the user must be able to write to create cgroups below it.
const DELEGATED_CGROUP_FILES: [&str; 3] = ["cgroup.procs", "cgroup.threads", SUBTREE_CONTROL_FILE];
/// Maximum depth of nested cgroups below a job's that are listed or removed.
const CGROUP_DEPTH_MAX: usize = 32;

/// The opened parent of all jobs' cgroups in one hierarchy.
#[derive(Debug)]
pub struct JobCgroupParent {
    pub fd: OwnedFd,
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
    pub fn enter(
        &self,
        request: &DcExecRequest,
        user: &JobUserAccount,
        processes_max: Option<u64>,
    ) -> Result<(), DcExecRefusal> {
        let attempt = || self.try_enter(request, user, processes_max);
        let tries = if request.name.is_empty() { 1 } else { ENTER_TRIES_MAX };
        (1..tries).fold(attempt(), |result, _| result.or_else(|_| attempt()))
    }

    fn try_enter(
        &self,
        request: &DcExecRequest,
        user: &JobUserAccount,
        processes_max: Option<u64>,
    ) -> Result<(), DcExecRefusal> {
        let name = request.cgroup_name();
        let refusal = |what: &str| DcExecRefusal::from_errno(Stage::Cgroup, format!("cannot {what} {name}"));
        if request.verb == DcExecVerb::Sweep
            && let Some(group) = self.find(request)?
        {
            return write_cgroup_file(&group, "cgroup.procs", "0").map_err(refusal("enter"));
        }
        let script = parse_script_limit(&request.name).map(|it| open_script_cgroup(self, it, request.uid));
        let script = script.transpose().map_err(refusal("make the script's group for"))?.flatten();
        let within = script.as_ref().unwrap_or(&self.fd);
        if let Ok(old) = open_cgroup(within, &name) {
            let owner = fstat(&old).map_err(refusal("look at"))?.st_uid;
            if owner != 0 && owner != request.uid {
                return Err(DcExecRefusal::by_policy(
                    Stage::Cgroup,
                    format!("{name} belongs to user {owner}"),
                ));
            }
            // A dead starter may have created child cgroups, and a v2 cgroup with children takes no process.
            if read_cgroup_file(&old, "cgroup.events").is_ok_and(|text| text.starts_with(b"populated 0")) {
                remove_child_cgroups(old, 0)
                    .and_then(|()| remove_cgroup_dir(within.as_fd(), name.as_str()))
                    .map_err(refusal("renew"))?;
            }
        }
        let group = self.create(within, &name, request.uid).map_err(refusal("make"))?;
        crate::protection::limit_processes(&group, processes_max)?;
        delegate_cgroup(&group, &[], user.uid, Some(user.gid)).map_err(refusal("delegate"))?;
        match write_cgroup_file(&group, "cgroup.procs", "0") {
            // A step of an earlier starter is still there.
            Err(Errno::EBUSY) => {
                write_cgroup_file(&group, &format!("{MAIN_LEAF_CGROUP_NAME}/cgroup.procs"), "0")
            }
            entered => entered,
        }
        .map_err(refusal("enter"))
    }

    /// Creates and opens a cgroup. One that exists must belong to root or to `uid`.
    pub fn create(&self, within: &OwnedFd, name: &str, uid: u32) -> nix::Result<OwnedFd> {
        match mkdirat(within, name, Mode::from_bits_truncate(0o755)) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(errno) => return Err(errno),
        }
        let group = open_cgroup(within, name)?;
        if ![0, uid].contains(&fstat(&group)?.st_uid) {
            return Err(Errno::EPERM);
        }
        fchmod(&group, Mode::from_bits_truncate(0o755))?;
        // A new cpuset of version 1 has no CPUs and no memory.
        for file in ["cpuset.cpus", "cpuset.mems"].into_iter().filter(|_| !self.is_v2) {
            match read_cgroup_file(within, file).and_then(|all| write_cgroup_file(&group, file, all)) {
                Ok(()) | Err(Errno::ENOENT) => {}
                Err(errno) => return Err(errno),
            }
        }
        Ok(group)
    }

    /// Opens the job's cgroup, if there is one and it belongs to the job's user.
    pub fn find(&self, request: &DcExecRequest) -> Result<Option<OwnedFd>, DcExecRefusal> {
        Ok(self.locate(request)?.map(|(_, group)| group))
    }

    /// Like [`Self::find`], with the cgroup's path below this parent.
    fn locate(&self, request: &DcExecRequest) -> Result<Option<(String, OwnedFd)>, DcExecRefusal> {
        let name = request.cgroup_name();
        let open = |path: &str| open_owned_cgroup(&self.fd, path, request.cgroup_owner());
        if let Some(group) =
            open(&name).map_err(DcExecRefusal::from_errno(Stage::Cgroup, format!("cannot open {name}")))?
        {
            return Ok(Some((name, group)));
        }
        let mut paths =
            script_cgroup_paths(&self.fd, request.uid).into_iter().map(|it| format!("{it}/{name}"));
        Ok(paths.find_map(|path| open(&path).ok()?.map(|group| (path, group))))
    }

    /// Removes the job's cgroup, in which nothing may run any more, and a script's cgroup that is empty then. A step may
    /// outlast its script, to deliver output; the script's job keeps its cgroup so long. Returns the name to pass to
    /// [`Self::remove_if_unused`] once the job's directory is gone.
    pub fn remove(
        &self,
        request: &DcExecRequest,
        jobs: &JobsRootDir,
    ) -> Result<Option<String>, DcExecRefusal> {
        let mut outer = None;
        while let Some((path, group)) = self.locate(request)? {
            if holds_step(&group, jobs) {
                return Ok(Some(path));
            }
            let all = remove_child_cgroups(group, 0)
                .and_then(|()| remove_cgroup_dir(self.fd.as_fd(), path.as_str()));
            all.map_err(DcExecRefusal::from_errno(
                Stage::Cgroup,
                format!("cannot remove {path}: what runs in it must end first"),
            ))?;
            let Some((script, _)) = path.rsplit_once('/') else { break };
            let _ = remove_cgroup_dir(self.fd.as_fd(), script);
            outer = script.split_once('/').map(|(job, _)| job.to_owned()).or(outer);
        }
        Ok(outer)
    }

    /// Removes the cgroup of a script's job, if the job and all its steps are removed.
    pub fn remove_if_unused(&self, name: &str, jobs: &JobsRootDir) {
        if let Ok(group) = open_cgroup(&self.fd, name)
            && !has_job_directory(name, jobs)
            && !holds_step(&group, jobs)
        {
            let _ = remove_child_cgroups(group, 0).and_then(|()| remove_cgroup_dir(self.fd.as_fd(), name));
        }
    }
}

/// Lets a user make cgroups below this one, and write `more_files`.
pub fn delegate_cgroup(group: &OwnedFd, more_files: &[&str], uid: Uid, gid: Option<Gid>) -> nix::Result<()> {
    fchown(group, Some(uid), gid)?;
    for file in DELEGATED_CGROUP_FILES.iter().chain(more_files) {
        match open_beneath(group.as_fd(), *file, OFlag::O_WRONLY) {
            // Some kernels lack some of these files.
            Err(Errno::ENOENT) => {}
            file => fchown(&file?, Some(uid), gid)?,
        }
    }
    Ok(())
}

pub fn open_cgroup(within: &OwnedFd, path: &str) -> nix::Result<OwnedFd> {
    open_beneath(within.as_fd(), path, OFlag::O_RDONLY | OFlag::O_DIRECTORY)
}

/// Opens a cgroup, if it exists and belongs to this user.
pub fn open_owned_cgroup(within: &OwnedFd, path: &str, uid: u32) -> nix::Result<Option<OwnedFd>> {
    match open_cgroup(within, path) {
        Ok(group) => Ok((fstat(&group)?.st_uid == uid).then_some(group)),
        Err(Errno::ENOENT) => Ok(None),
        Err(errno) => Err(errno),
    }
}

pub fn write_cgroup_file(group: &OwnedFd, file: &str, value: impl AsRef<[u8]>) -> nix::Result<()> {
    write(open_beneath(group.as_fd(), file, OFlag::O_WRONLY)?, value.as_ref()).map(drop)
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
pub fn read_cgroup_file(group: &OwnedFd, file: &str) -> nix::Result<Vec<u8>> {
    let mut bytes = vec![0; 1 << 16];
    let count = read(open_beneath(group.as_fd(), file, OFlag::O_RDONLY)?, &mut bytes)?;
    bytes.truncate(count);
    Ok(bytes)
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
