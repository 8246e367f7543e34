//! Reads the configuration and the peers file again. Settings that may change at run time are applied; the
//! others are reported.

use super::{Daemon, open, settings};
use dc_config::{Diff, Entry};
use tracing::{info, warn};

impl Daemon {
    /// Reloads the configuration and the peers file, and returns a report of the changes. A file that cannot be read
    /// changes nothing.
    ///
    /// # Errors
    /// The whole report, if something cannot be read.
    pub(super) fn reload(&mut self) -> Result<String, String> {
        let mut lines = Vec::new();
        let configured = self.reload_configuration(&mut lines);
        let peers = self.reload_peers(&mut lines);
        if lines.is_empty() {
            lines.push("nothing has changed".to_owned());
        }
        let is_good = configured && peers;
        for line in &lines {
            if is_good { info!("reload: {line}") } else { warn!("reload: {line}") }
        }
        let text = lines.join("\n");
        if is_good { Ok(text) } else { Err(text) }
    }

    /// Reads the configuration, and logs only what has changed.
    pub(super) fn reload_quietly(&mut self) {
        let mut lines = Vec::new();
        self.reload_configuration(&mut lines);
        lines.iter().for_each(|line| info!("reload: {line}"));
    }

    /// Reloads dc.toml. Returns false, and changes nothing, if the file is invalid.
    fn reload_configuration(&mut self, lines: &mut Vec<String>) -> bool {
        let read = open::configuration(&self.options).map_err(|error| error.to_string());
        let read = read.and_then(|config| settings::Settings::of(&config).map(|new| (config, new)));
        let (config, new) = match read {
            Ok(read) => read,
            Err(error) => {
                lines.extend(error.lines().map(str::to_owned));
                lines.push("the configuration was not reloaded".to_owned());
                return false;
            }
        };
        let is_ours = |entry: &&Entry| {
            ["scheduler.", "cluster.", "priority.", "limits.", "alarms."]
                .iter()
                .any(|table| entry.name().starts_with(table))
        };
        let ours: Vec<Entry> = config.entries.iter().filter(is_ours).cloned().collect();
        let in_force: Vec<Entry> = self.config.entries.iter().filter(is_ours).cloned().collect();
        let mut diff = Diff::of(&in_force, &ours);
        diff.live.extend(self.config.order.changed_tables(&config.order));
        if new.rules.policy.features != self.settings.rules.policy.features {
            diff.live.push("features".to_owned());
        }
        self.config.order = config.order.clone();
        if !diff.live.is_empty() {
            lines.push(format!("changed: {}", diff.live.join(" ")));
        }
        if !diff.restart.is_empty() {
            lines.push(format!("takes effect when dcsched is started again: {}", diff.restart.join(" ")));
        }
        if config.providers != self.config.providers {
            lines.push("takes effect when dcsched is started again: [[provider]]".to_owned());
        }
        let lease = (self.settings.lease_ms(), self.settings.core.terms);
        self.settings.reload(&new);
        self.queues.calendar_due = 0;
        self.alarms.check_soon();
        // A journal that has failed also ends the daemon when its progress is read.
        lines.extend(self.renew_rules().err().map(|error| error.to_string()));
        lines.extend(self.unadmitted_jobs());
        lines.extend(self.unknown_users());
        lines.extend(self.unknown_nodes());
        self.core.set_config(self.settings.core);
        if let Some(tls) = &self.listeners.tls {
            tls.set_caps(self.settings.caps);
        }
        // Settings that need a restart are reported at each reload until they are in force.
        let waiting = in_force.into_iter().filter(|entry| diff.restart.contains(&entry.name()));
        let taken = config.entries.iter().filter(|entry| !diff.restart.contains(&entry.name())).cloned();
        self.config.entries = waiting.chain(taken).collect();
        if (self.settings.lease_ms(), self.settings.core.terms) != lease {
            self.register_nodes_anew("the lease has changed: register again");
        }
        true
    }

    /// Disconnects all nodes so that they register again. Running work continues.
    pub(super) fn register_nodes_anew(&mut self, why: &str) {
        for link in self.by_node.values().copied().collect::<Vec<_>>() {
            self.doom(link, why);
        }
    }

    fn reload_peers(&mut self, lines: &mut Vec<String>) -> bool {
        let Some(tls) = &mut self.listeners.tls else { return true };
        match tls.peers.maybe_reload() {
            Err(error) => {
                lines.push(format!("the peers file was not reloaded: {error}"));
                return false;
            }
            Ok(false) => {}
            Ok(true) => {
                lines.push(format!("the peers file has {} keys", tls.peers.peers().iter().count()));
                self.on_keys_changed();
            }
        }
        true
    }
}
