//! Gives a job directories of its own in the place of /tmp and the like. The one for DIR is `DIR/dc-jobs/UUID`.

use crate::account::JobUserAccount;
use crate::clear::clear_directory;
use crate::config::DcExecConfig;
use crate::directory::{JobsRootDir, open_beneath};
use crate::request::DcExecRequest;
use crate::stage::{DcExecRefusal, Stage};
use crate::syscalls;
use crate::user::become_user;
use nix::fcntl::{AtFlags, Flock, FlockArg, OFlag, RenameFlags, open, renameat2};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, fstat, fstatat, mkdirat};
use nix::unistd::{UnlinkatFlags, alarm, mkdtemp, unlinkat};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

const PARENT_NAME: &str = "dc-jobs";
const CLEAR_TIMEOUT_SECONDS: u32 = 600;
const NOTHING: Option<&str> = None;

fn refusal(path: &Path) -> impl FnOnce(nix::errno::Errno) -> DcExecRefusal {
    DcExecRefusal::from_errno(Stage::Directory, format!("private {}", path.display()))
}

fn is_roots(shared: &OwnedFd, name: &Path) -> bool {
    matches!(fstatat(shared, name, AtFlags::AT_SYMLINK_NOFOLLOW), Ok(stat) if stat.st_uid == 0)
}

/// Exchanges what a user has made as `DIR/dc-jobs` with a new directory, so that the name is never free.
fn take_name_back(shared: &OwnedFd, path: &Path) -> nix::Result<()> {
    let other = mkdtemp(&path.join(format!("{PARENT_NAME}.XXXXXX")))?;
    let exchange = || renameat2(shared, &other, shared, PARENT_NAME, RenameFlags::RENAME_EXCHANGE);
    let mut exchanged = exchange();
    if exchanged.is_ok() && is_roots(shared, &other) {
        // Another dc-exec has been faster, and its job may be in that directory already.
        exchanged = exchange();
    }
    // What a user has put into a directory stays.
    let _ = unlinkat(shared, &other, UnlinkatFlags::RemoveDir);
    exchanged
}

/// Opens `DIR/dc-jobs`. Anybody can make that name, so it counts only if it is root's alone.
fn open_parent(path: &Path) -> Result<JobsRootDir, DcExecRefusal> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let shared = open(path, flags, Mode::empty()).map_err(refusal(path))?;
    // The next call reports a failure.
    let _ = mkdirat(&shared, PARENT_NAME, Mode::S_IRWXU);
    if !is_roots(&shared, PARENT_NAME.as_ref()) {
        take_name_back(&shared, path).map_err(refusal(path))?;
    }
    let parent = open_beneath(shared.as_fd(), PARENT_NAME, flags).map_err(refusal(path))?;
    let stat = fstat(&parent).map_err(refusal(path))?;
    if stat.st_uid != 0 || stat.st_mode & 0o077 != 0 {
        let why = format!("{}/{PARENT_NAME} is not root's alone: remove it", path.display());
        return Err(DcExecRefusal::by_policy(Stage::Directory, why));
    }
    Ok(JobsRootDir(parent))
}

/// Mounts the directories of the request's job for this process and its descendants.
pub fn enter(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
) -> Result<(), DcExecRefusal> {
    let Some(first) = config.private_dirs.first() else { return Ok(()) };
    unshare(CloneFlags::CLONE_NEWNS).map_err(refusal(first))?;
    // Later mounts of the host, such as those of autofs, still reach the job.
    mount(NOTHING, "/", NOTHING, MsFlags::MS_REC | MsFlags::MS_SLAVE, NOTHING).map_err(refusal(first))?;
    for path in &config.private_dirs {
        // A script and its steps may start at the same moment.
        let _lock = Flock::lock(open_parent(path)?.0, FlockArg::LockExclusive)
            .map_err(|(_, errno)| refusal(path)(errno))?;
        let own = open_parent(path)?.find_or_create(request, user)?;
        let source = format!("/proc/self/fd/{}", own.as_raw_fd());
        mount(Some(source.as_str()), path, NOTHING, MsFlags::MS_BIND, NOTHING).map_err(refusal(path))?;
    }
    Ok(())
}

/// Removes the job's directories. The user removes what is in them.
pub fn clear(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
) -> Result<(), DcExecRefusal> {
    alarm::cancel();
    let name = request.job_uuid_text();
    for path in &config.private_dirs {
        let parent = open_parent(path)?;
        let Ok(own) = open_beneath(parent.0.as_fd(), name.as_str(), OFlag::O_RDONLY | OFlag::O_DIRECTORY)
        else {
            continue;
        };
        if fstat(&own).map_err(refusal(path))?.st_uid != user.uid.as_raw() {
            continue;
        }
        // The removal of the directory reports a failure.
        let _ = syscalls::run_in_child(|| {
            alarm::set(CLEAR_TIMEOUT_SECONDS);
            u8::from(become_user(user, config.no_new_privs).is_err() || clear_directory(&own).is_err())
        });
        unlinkat(&parent.0, name.as_str(), UnlinkatFlags::RemoveDir).map_err(refusal(path))?;
    }
    Ok(())
}
