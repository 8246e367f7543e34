//! Who may use a queue or an account.

use crate::policy::{QueuePolicy, SchedulingPolicy};
use dc_model::cluster::PolicyRequest;

impl SchedulingPolicy {
    /// Returns the named account, or the user's default. At a site without accounts a name is only a label.
    pub fn choose_account(&self, uid: u32, name: &str) -> Result<usize, String> {
        let chosen = if name.is_empty() {
            self.accounts.of_user(uid).first().copied()
        } else {
            self.find_account(name).filter(|account| self.accounts[*account].users.contains(&uid))
        };
        if let Some(account) = chosen {
            return Ok(account);
        }
        if self.accounts.len() == 1 {
            return Ok(0);
        }
        let accessible = self.accounts.of_user(uid).into_iter().map(|account| &*self.accounts[account].name);
        Err(no_access_message("-A", name, ("account", "accounts"), accessible.collect()))
    }

    /// Returns the named queue, or the first one that admits the user and account.
    pub fn choose_queue(&self, uid: u32, account: usize, name: &str) -> Result<usize, String> {
        let admits = |queue: &QueuePolicy| self.lists_admit_user(&queue.users, &queue.accounts, uid, account);
        for (at, queue) in self.queues.iter().enumerate() {
            if admits(queue) && (name.is_empty() || queue.name.is_empty() || queue.name == name) {
                return Ok(at);
            }
        }
        let accessible = self.queues.iter().filter(|queue| admits(queue)).map(|queue| &*queue.name);
        Err(no_access_message("-p", name, ("queue", "queues"), accessible.collect()))
    }

    /// Why the site cannot provide a job's reservation, licenses or features, and the `dcctl update` key that changes
    /// the request.
    pub fn unavailable_resource_reason(
        &self,
        uid: u32,
        account: usize,
        request: &PolicyRequest,
    ) -> Option<(String, &'static str)> {
        if let Some(why) = self.reservation_refusal_reason(uid, account, request) {
            return Some((why, "reservation=NAME"));
        }
        if let Some(why) = self.license_refusal_reason(request) {
            return Some((why, "licenses=LIST"));
        }
        let feature = self.features.unknown_feature(&request.constraint)?;
        Some((format!("no node has the feature {feature}"), "constraint=FEATURES"))
    }
}

pub(crate) fn no_access_message(
    option: &str,
    name: &str,
    (what, table): (&str, &str),
    accessible: Vec<&str>,
) -> String {
    const NAMES_MAX: usize = 10;
    if accessible.is_empty() {
        return format!("you have access to no {what} ([[{table}]] in dc.toml): ask an operator");
    }
    let names = accessible[..accessible.len().min(NAMES_MAX)].join(", ");
    format!("{option} {name}: you have access to no {what} of this name; use one of: {names}")
}
