//! Removes what a job left. The user made the directory's content and may still change it: it is removed as
//! the user, below the opened directory. Root only removes the directory itself, which must be empty by then.

use crate::account::JobUserAccount;
use crate::cgroup::JobCgroupParent;
use crate::clear::clear_directory;
use crate::config::DcExecConfig;
use crate::directory::JobsRootDir;
use crate::program::DcExecReplyChannel;
use crate::reply::DcExecReply;
use crate::request::DcExecRequest;
use crate::stage::{DcExecRefusal, Stage};
use crate::syscalls;
use crate::user::become_user;
use nix::errno::Errno;
use nix::unistd::{UnlinkatFlags, alarm, fsync, unlinkat};

/// How long the child process that empties a job's directory may run before it is killed.
const REMOVE_TIMEOUT_SECONDS: u32 = 600;

/// Removes the job's control group and directory. A missing one counts as removed.
///
/// # Errors
/// When the cgroup or the directory cannot be removed, or is another user's. `Ok(true)` means that the child has
/// already sent the error reply.
pub fn remove(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
    caller: u32,
    reply_channel: &DcExecReplyChannel,
) -> Result<bool, DcExecRefusal> {
    let jobs = JobsRootDir::open(config, caller)?;
    let found = jobs.find(request, user)?;
    let mut of_scripts = Vec::new();
    for groups in JobCgroupParent::open(config, caller)? {
        of_scripts.extend(groups.remove(request, &jobs)?.map(|name| (groups, name)));
    }
    alarm::cancel();
    if let Some(directory) = found {
        let status = syscalls::run_in_child(|| {
            alarm::set(REMOVE_TIMEOUT_SECONDS);
            let cleared = become_user(user, config.no_new_privs).and_then(|()| {
                clear_directory(&directory)
                    .map_err(DcExecRefusal::from_errno(Stage::Remove, request.job_uuid_text()))
            });
            cleared.map_or_else(
                |refused| reply_channel.send(&DcExecReply::from(&refused)).map_or(2, |()| 1),
                |()| 0,
            )
        });
        match status {
            Ok(0) => {}
            Ok(1) => return Ok(true),
            Ok(_) => return Err(DcExecRefusal::by_policy(Stage::Remove, "the cleanup process was killed")),
            Err(_) => {
                return Err(DcExecRefusal::by_policy(Stage::Remove, "cannot start the cleanup process"));
            }
        }
    }
    match unlinkat(&jobs.0, request.job_uuid_text().as_str(), UnlinkatFlags::RemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => {}
        Err(errno) => return Err(DcExecRefusal::from_errno(Stage::Remove, request.job_uuid_text())(errno)),
    }
    of_scripts.iter().for_each(|(groups, name)| groups.remove_if_unused(name, &jobs));
    fsync(&jobs.0).map_err(DcExecRefusal::from_errno(Stage::Remove, "cannot sync the directory of jobs"))?;
    Ok(false)
}
