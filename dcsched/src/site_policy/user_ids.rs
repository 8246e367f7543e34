//! Turns the names of users into their numbers. A look-up may take long, so the scheduler's loop makes none.

use dc_config::policy::group_name;
use nix::unistd::User;
use std::collections::{BTreeMap, BTreeSet};

/// From this many names on, /etc/passwd is read once. The C library would search it for each of them.
const MANY_NAMES: usize = 100;

/// The users that have been found.
#[derive(Default, Debug)]
pub struct UserIds {
    found: BTreeMap<String, u32>,
    missing: BTreeSet<String>,
}

impl UserIds {
    /// Looks up those items of lists of users that are new. A few names that were missing are tried again. A name that
    /// no list has is forgotten, since it may come back as another user.
    pub(super) fn look_up<'a>(&mut self, items: impl Iterator<Item = &'a String>) {
        if self.missing.len() < MANY_NAMES {
            self.missing.clear();
        }
        let mut names: BTreeSet<&str> =
            items.filter(|item| group_name(item).is_none()).map(String::as_str).collect();
        self.found.retain(|name, _| names.contains(name.as_str()));
        self.missing.retain(|name| names.contains(name.as_str()));
        names.retain(|name| self.uid_of(name).is_none() && !self.missing.contains(*name));
        if names.len() >= MANY_NAMES {
            for line in std::fs::read_to_string("/etc/passwd").unwrap_or_default().lines() {
                let mut fields = line.split(':');
                if let Some(name) = fields.next()
                    && let Some(Ok(uid)) = fields.nth(1).map(str::parse)
                    && names.remove(name)
                {
                    self.found.insert(name.to_owned(), uid);
                }
            }
        }
        for name in names {
            match User::from_name(name) {
                Ok(Some(user)) => _ = self.found.insert(name.to_owned(), user.uid.as_raw()),
                Ok(None) | Err(_) => _ = self.missing.insert(name.to_owned()),
            }
        }
    }

    pub(super) fn uid_of(&self, name: &str) -> Option<u32> {
        name.parse().ok().or_else(|| self.found.get(name).copied())
    }

    /// The users of a list, without the members of its groups.
    pub(super) fn uids_of(&self, items: &[String]) -> BTreeSet<u32> {
        items.iter().filter_map(|item| self.uid_of(item)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_who_is_deleted_and_added_is_looked_up_again() {
        let mut users = UserIds::default();
        users.found.insert("root".to_owned(), 7);
        users.look_up([].iter());
        users.look_up(["root".to_owned()].iter());
        assert_eq!(users.uid_of("root"), Some(0));
    }
}
