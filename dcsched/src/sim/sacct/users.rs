//! The uids of an export's users, who need not exist on the host that replays it.

use super::request::ExportedRequest;
use dc_config::SiteConfig;
use nix::unistd::{Group, User};
use std::collections::BTreeMap;

/// Users that have no uid are numbered from here.
const FIRST_INVENTED_UID: u32 = 0xf000_0000;

pub struct ExportedUsers<'a> {
    /// The uid of each user, and the primary group where this host knows one.
    by_name: BTreeMap<&'a str, (u32, Option<u32>)>,
}

impl<'a> ExportedUsers<'a> {
    pub fn new(requests: &'a [ExportedRequest]) -> Self {
        let mut by_name = BTreeMap::new();
        for request in requests.iter().filter(|it| !it.user.is_empty()) {
            let invented = FIRST_INVENTED_UID.saturating_add(by_name.len() as u32);
            by_name.entry(&*request.user).or_insert_with(|| {
                let known = User::from_name(&request.user).ok().flatten();
                let uid =
                    request.uid.or(request.user.parse().ok()).or(known.as_ref().map(|it| it.uid.as_raw()));
                (uid.unwrap_or(invented), known.map(|it| it.gid.as_raw()))
            });
        }
        Self { by_name }
    }

    pub fn uid_of(&self, request: &ExportedRequest) -> u32 {
        self.by_name.get(&*request.user).map(|it| it.0).or(request.uid).unwrap_or(FIRST_INVENTED_UID)
    }

    /// The uids that an item of a list of users stands for: a name, or `@` and a group of this host.
    fn uids_named(&self, item: &str) -> Vec<u32> {
        let Some(name) = item.strip_prefix('@') else {
            return self.by_name.get(item).map(|it| it.0).into_iter().collect();
        };
        let group = match name.parse::<u32>() {
            Ok(gid) => Group::from_gid(gid.into()),
            Err(_) => Group::from_name(name),
        };
        let Ok(Some(group)) = group else { return Vec::new() };
        let listed = group.mem.iter().filter_map(|name| self.by_name.get(&**name));
        listed
            .chain(self.by_name.values().filter(|it| it.1 == Some(group.gid.as_raw())))
            .map(|it| it.0)
            .collect()
    }

    /// Returns the settings with these uids beside the names in each list of users.
    pub fn with_uids(&self, config: &SiteConfig) -> SiteConfig {
        let mut config = config.clone();
        let policy = &mut config.policy;
        let lists = (policy.queues.iter_mut().map(|it| &mut it.users))
            .chain(policy.definitions.accounts.iter_mut().map(|it| &mut it.users))
            .chain(policy.definitions.qos.iter_mut().map(|it| &mut it.users))
            .chain(policy.reservations.iter_mut().map(|it| &mut it.users))
            .chain(policy.maintenance.iter_mut().map(|it| &mut it.users));
        for list in lists.flatten() {
            let uids: Vec<_> = list.iter().flat_map(|item| self.uids_named(item)).collect();
            list.extend(uids.iter().map(u32::to_string));
        }
        for user in &mut policy.definitions.users {
            if let Some(uid) = self.uids_named(&user.name).first() {
                user.name = uid.to_string();
            }
        }
        config
    }
}
