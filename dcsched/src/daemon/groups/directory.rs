//! Asks the host's directory service, through the C library, which groups users are in. Every call here may block for
//! any time, so none is made by the event loop.
//!
//! The question is always for one user: many services do not list a group's members, and none lists those whose primary
//! group it is.

use nix::errno::Errno;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use tracing::warn;

pub struct GroupQuestion {
    pub uids: BTreeSet<u32>,
    /// The groups of dc.toml, if their numbers are to be looked up again.
    pub names: Option<BTreeSet<String>>,
}

/// For each user, the groups of dc.toml that the user is in; `Ok(None)` if there is no such user.
pub type GroupAnswer = Vec<(u32, Result<Option<BTreeSet<String>>, Errno>)>;

#[derive(Default)]
pub struct DirectoryClient {
    /// The number of each group of dc.toml; `Ok(None)` if there is no such group.
    gids: BTreeMap<String, Result<Option<Gid>, Errno>>,
}

/// Some sources of the C library report an unknown name as an error.
fn none_if_unknown<T>(found: Result<Option<T>, Errno>) -> Result<Option<T>, Errno> {
    found.or_else(|error| if matches!(error, Errno::ENOENT | Errno::ESRCH) { Ok(None) } else { Err(error) })
}

impl DirectoryClient {
    pub fn answer(&mut self, question: GroupQuestion) -> GroupAnswer {
        let mut names = question.names;
        if names.is_none() && self.gids.values().any(Result::is_err) {
            names = Some(self.gids.keys().cloned().collect());
        }
        if let Some(names) = names {
            self.gids = names.into_iter().map(|name| (name.clone(), self.look_up_gid(&name))).collect();
        }
        question.uids.into_iter().map(|uid| (uid, self.look_up_user(uid))).collect()
    }

    fn look_up_gid(&self, name: &str) -> Result<Option<Gid>, Errno> {
        if let Ok(number) = name.parse() {
            return Ok(Some(Gid::from_raw(number)));
        }
        let gid = none_if_unknown(Group::from_name(name)).map(|group| group.map(|group| group.gid));
        match &gid {
            _ if self.gids.get(name) == Some(&gid) => {}
            Ok(Some(_)) => {}
            Ok(None) => warn!("dc.toml names @{name}, and this host has no such group: ignored"),
            Err(error) => warn!("cannot look up the group {name}: {}", error.desc()),
        }
        gid
    }

    fn look_up_user(&self, uid: u32) -> Result<Option<BTreeSet<String>>, Errno> {
        let Some(user) = none_if_unknown(User::from_uid(Uid::from_raw(uid)))? else { return Ok(None) };
        let own = getgrouplist(&CString::new(user.name).map_err(|_| Errno::EINVAL)?, user.gid)?;
        let mut groups = BTreeSet::new();
        for (name, gid) in &self.gids {
            groups.extend((*gid)?.filter(|gid| own.contains(gid)).map(|_| name.clone()));
        }
        Ok(Some(groups))
    }
}
