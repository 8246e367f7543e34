//! Reads the configuration and the peers file again. Settings that may change at run time are applied; the
//! others are reported.

use super::{Daemon, settings, startup};
use dc_config::{ConfigDiff, EffectiveSetting};
use tracing::{info, warn};

impl Daemon {
    /// Reloads the configuration and the peers file, and returns a report of the changes. A file that cannot be read
    /// changes nothing.
    ///
    /// # Errors
    /// Returns the whole report as the error if the configuration or the peers file cannot be read.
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
        let read = startup::load_config(&self.options).map_err(|error| error.to_string());
        let read =
            read.and_then(|config| settings::DaemonSettings::from_config(&config).map(|new| (config, new)));
        let (config, new) = match read {
            Ok(read) => read,
            Err(error) => {
                lines.extend(error.lines().map(str::to_owned));
                lines.push("the configuration was not reloaded".to_owned());
                return false;
            }
        };
        let is_scheduler_setting = |entry: &&EffectiveSetting| {
            ["scheduler.", "cluster.", "priority.", "limits.", "alarms."]
                .iter()
                .any(|table| entry.name().starts_with(table))
        };
        let ours: Vec<EffectiveSetting> =
            config.entries.iter().filter(is_scheduler_setting).cloned().collect();
        let in_force: Vec<EffectiveSetting> =
            self.config.entries.iter().filter(is_scheduler_setting).cloned().collect();
        let mut diff = ConfigDiff::between(&in_force, &ours);
        diff.live.extend(self.config.policy.changed_tables(&config.policy));
        if new.site_policy.policy.features != self.settings.site_policy.policy.features {
            diff.live.push("features".to_owned());
        }
        if new.site_policy.policy.node_weights != self.settings.site_policy.policy.node_weights {
            diff.live.push("weight".to_owned());
        }
        self.config.policy = config.policy.clone();
        if !diff.live.is_empty() {
            lines.push(format!("changed: {}", diff.live.join(" ")));
        }
        if !diff.needs_restart.is_empty() {
            lines.push(format!(
                "takes effect when dcsched is started again: {}",
                diff.needs_restart.join(" ")
            ));
        }
        if config.providers != self.config.providers
            || config.command_providers != self.config.command_providers
        {
            lines.push("takes effect when dcsched is started again: [[provider]]".to_owned());
        }
        let lease = (self.settings.lease_ms(), self.settings.core.lease_terms);
        self.settings.reload(&new);
        self.queues.calendar_due = 0;
        self.alarms.schedule_immediate_check();
        // A journal that has failed also ends the daemon when its progress is read.
        lines.extend(
            self.refresh_policy_if_due()
                .and_then(|()| self.reprice_running_jobs())
                .err()
                .map(|error| error.to_string()),
        );
        match self.groups.set_names(config.policy.group_names()) {
            true => lines.push(
                "new groups are being looked up: the log names unknown ones, and jobs that are held"
                    .to_owned(),
            ),
            false => lines.extend(self.held_job_warnings()),
        }
        lines.extend(self.unknown_user_warnings());
        lines.extend(self.unknown_node_warning());
        self.core.set_config(self.settings.core);
        if let Some(tls) = &self.listeners.tls {
            tls.set_limits(self.settings.connection_limits);
        }
        // Settings that need a restart are reported at each reload until they are in force.
        let waiting = in_force.into_iter().filter(|entry| diff.needs_restart.contains(&entry.name()));
        let taken =
            config.entries.iter().filter(|entry| !diff.needs_restart.contains(&entry.name())).cloned();
        self.config.entries = waiting.chain(taken).collect();
        if (self.settings.lease_ms(), self.settings.core.lease_terms) != lease {
            self.force_nodes_to_reregister("the lease has changed: register again");
        }
        true
    }

    /// Disconnects all nodes so that they register again. Running work continues.
    pub(super) fn force_nodes_to_reregister(&mut self, why: &str) {
        for connection in self.node_connections.values().copied().collect::<Vec<_>>() {
            self.close_later(connection, why);
        }
    }

    fn reload_peers(&mut self, lines: &mut Vec<String>) -> bool {
        let Some(tls) = &mut self.listeners.tls else { return true };
        match tls.peers.reload_if_changed() {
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
