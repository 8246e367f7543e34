//! Becomes the user, irrevocably. The order is fixed, each step is checked, and any failure is final.

use crate::account::JobUserAccount;
use crate::stage::{DcExecRefusal, Stage};
use crate::syscalls;
use nix::sys::prctl;
use nix::unistd::{Gid, Uid, getgroups, getresgid, getresuid, setgroups, setresgid, setresuid, setuid};

/// Drops root: groups, gid, uid, and everything that could restore it.
///
/// # Errors
/// The step that failed. The process must exit then, as some steps may be done.
pub fn become_user(user: &JobUserAccount, no_new_privs: bool) -> Result<(), DcExecRefusal> {
    let (uid, gid) = (user.uid, user.gid);
    setgroups(&user.groups)
        .map_err(DcExecRefusal::from_errno(Stage::Groups, format!("{} groups", user.groups.len())))?;
    setresgid(gid, gid, gid).map_err(DcExecRefusal::from_errno(Stage::Gid, format!("gid {gid}")))?;
    setresuid(uid, uid, uid).map_err(DcExecRefusal::from_errno(Stage::Uid, format!("uid {uid}")))?;
    verify_root_dropped(user)?;
    syscalls::clear_capabilities()
        .map_err(DcExecRefusal::from_errno(Stage::Capabilities, "cannot be dropped"))?;
    if !syscalls::has_no_capabilities()
        .map_err(DcExecRefusal::from_errno(Stage::Capabilities, "cannot be read"))?
    {
        return Err(DcExecRefusal::by_policy(Stage::Capabilities, "some are left"));
    }
    if no_new_privs {
        prctl::set_no_new_privs().map_err(DcExecRefusal::from_errno(Stage::NoNewPrivs, "cannot be set"))?;
        if !prctl::get_no_new_privs()
            .map_err(DcExecRefusal::from_errno(Stage::NoNewPrivs, "cannot be read"))?
        {
            return Err(DcExecRefusal::by_policy(Stage::NoNewPrivs, "was set, but has no effect"));
        }
    }
    prctl::set_dumpable(false)
        .map_err(DcExecRefusal::from_errno(Stage::Descriptors, "cannot be made undumpable"))
}

/// Verifies with the kernel that this process has only the user's IDs and groups, whatever the calls that set them
/// returned.
fn verify_root_dropped(user: &JobUserAccount) -> Result<(), DcExecRefusal> {
    let by = |what: &str| DcExecRefusal::from_errno(Stage::Verify, what.to_owned());
    let uids = getresuid().map_err(by("getresuid"))?;
    if [uids.real, uids.effective, uids.saved] != [user.uid; 3] {
        return Err(DcExecRefusal::by_policy(Stage::Verify, "a user id is not the user's"));
    }
    let gids = getresgid().map_err(by("getresgid"))?;
    if [gids.real, gids.effective, gids.saved] != [user.gid; 3] {
        return Err(DcExecRefusal::by_policy(Stage::Verify, "a group id is not the user's"));
    }
    if sorted_gids(&getgroups().map_err(by("getgroups"))?) != sorted_gids(&user.groups) {
        return Err(DcExecRefusal::by_policy(Stage::Verify, "the groups are not the user's"));
    }
    if setuid(Uid::from_raw(0)).is_ok() {
        return Err(DcExecRefusal::by_policy(Stage::Verify, "root privileges can still be regained"));
    }
    Ok(())
}

fn sorted_gids(groups: &[Gid]) -> Vec<u32> {
    let mut numbers: Vec<_> = groups.iter().map(|gid| gid.as_raw()).collect();
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}
