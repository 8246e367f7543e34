//! Identifies the caller and the job's user, from the system's accounts alone. Groups are looked up here, before
//! privileges are dropped, and a request can only choose among them.

use crate::config::{DcExecConfig, NameOrId};
use crate::stage::{DcExecRefusal, Stage};
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use std::ffi::CString;
use std::path::PathBuf;

/// User ids that mean nobody, or "no change" to a system call.
const NOBODY_UIDS: [u32; 3] = [65534, 65535, u32::MAX];

#[derive(Clone, Debug)]
pub struct JobUserAccount {
    /// The user ID: not 0, not below the configured minimum, and not the caller's.
    pub uid: Uid,
    /// The primary group, not 0.
    pub gid: Gid,
    /// All groups, the primary one too.
    pub groups: Vec<Gid>,
    pub name: String,
    pub home: PathBuf,
    pub shell: PathBuf,
}

impl JobUserAccount {
    /// The account with another of its groups as the primary one.
    pub fn with_group(&self, group: Option<u32>) -> Self {
        match group.map(Gid::from_raw) {
            Some(gid) if gid.as_raw() != 0 && self.groups.contains(&gid) => Self { gid, ..self.clone() },
            _ => self.clone(),
        }
    }
}

/// Checks that `uid` is the configured caller, and returns it.
///
/// # Errors
/// When `uid` is another user, or the configured caller is unknown.
pub fn check_caller(config: &DcExecConfig, uid: Uid) -> Result<u32, DcExecRefusal> {
    let allowed = allowed_caller_uid(config)?;
    if uid.as_raw() != allowed {
        return Err(DcExecRefusal::by_policy(
            Stage::Caller,
            format!("user {uid} may not call dc-exec; only {allowed}, dcd's user, may"),
        ));
    }
    Ok(allowed)
}

/// Looks up the user id of the one user that exec.conf allows to call dc-exec.
pub fn allowed_caller_uid(config: &DcExecConfig) -> Result<u32, DcExecRefusal> {
    match resolve_uid(&config.caller, Stage::Caller)? {
        0 => Err(DcExecRefusal::by_policy(
            Stage::Caller,
            "root needs no dc-exec: name dcd's own user as caller",
        )),
        allowed => Ok(allowed),
    }
}

/// The account of a user id, if it may run jobs.
///
/// # Errors
/// When the user may not run jobs or does not exist, or when the lookup fails.
pub fn find_account(config: &DcExecConfig, uid: u32, caller: u32) -> Result<JobUserAccount, DcExecRefusal> {
    let refuse = |why: &str| Err(DcExecRefusal::by_policy(Stage::Account, format!("user {uid} {why}")));
    if uid == 0 || uid < config.uid_min {
        return refuse(&format!("runs no jobs: below uid_min, {}", config.uid_min));
    }
    if NOBODY_UIDS.contains(&uid) || uid == caller {
        return refuse("may not run jobs: it is nobody or dcd's own user");
    }
    let found = User::from_uid(Uid::from_raw(uid))
        .map_err(DcExecRefusal::from_errno(Stage::Account, format!("user {uid}")))?;
    let Some(user) = found.filter(|user| user.uid.as_raw() == uid) else {
        return refuse("has no account on this node");
    };
    if user.gid.as_raw() == 0 {
        return refuse("has root's group as its primary group");
    }
    let name = CString::new(user.name.as_str())
        .map_err(|_| DcExecRefusal::by_policy(Stage::Account, format!("user {uid} has an invalid name")))?;
    let groups = getgrouplist(&name, user.gid)
        .map_err(DcExecRefusal::from_errno(Stage::Account, format!("the groups of user {uid}")))?;
    let user_is = |who: &NameOrId| Ok(resolve_uid(who, Stage::Config)? == uid);
    let is_in = |who: &NameOrId| Ok(groups.contains(&Gid::from_raw(resolve_gid(who)?)));
    if any_matches(&config.deny_users, user_is)? || any_matches(&config.deny_groups, is_in)? {
        return refuse("is denied by the configuration");
    }
    let allowed = match (&config.allow_users, &config.allow_groups) {
        (None, None) => true,
        (users, groups) => {
            any_matches(users.as_deref().unwrap_or_default(), user_is)?
                || any_matches(groups.as_deref().unwrap_or_default(), is_in)?
        }
    };
    if !allowed {
        return refuse("is not among those whom the configuration allows");
    }
    Ok(JobUserAccount {
        uid: user.uid,
        gid: user.gid,
        groups,
        name: user.name,
        home: user.dir,
        shell: user.shell,
    })
}

/// Whether any user or group in a list from exec.conf matches. All are looked up: an unknown name is an error, not an
/// entry without effect.
fn any_matches(
    list: &[NameOrId],
    is_it: impl Fn(&NameOrId) -> Result<bool, DcExecRefusal>,
) -> Result<bool, DcExecRefusal> {
    list.iter().try_fold(false, |found, who| Ok(is_it(who)? || found))
}

fn resolve_uid(who: &NameOrId, stage: Stage) -> Result<u32, DcExecRefusal> {
    let name = match who {
        NameOrId::Id(number) => return Ok(*number),
        NameOrId::Name(name) => name,
    };
    let found = User::from_name(name).map_err(DcExecRefusal::from_errno(stage, format!("user {name}")))?;
    found.map(|user| user.uid.as_raw()).ok_or_else(|| {
        DcExecRefusal::by_policy(
            stage,
            format!("the configuration names user {name}, whom this node does not know"),
        )
    })
}

fn resolve_gid(who: &NameOrId) -> Result<u32, DcExecRefusal> {
    let name = match who {
        NameOrId::Id(number) => return Ok(*number),
        NameOrId::Name(name) => name,
    };
    let found =
        Group::from_name(name).map_err(DcExecRefusal::from_errno(Stage::Config, format!("group {name}")))?;
    found.map(|group| group.gid.as_raw()).ok_or_else(|| {
        DcExecRefusal::by_policy(
            Stage::Config,
            format!("the configuration names group {name}, which this node does not know"),
        )
    })
}
