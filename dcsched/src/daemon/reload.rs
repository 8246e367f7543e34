//! Reads the configuration and the peers file again. Settings that may change at run time are applied; the
//! others are reported.

use super::requests::queues;
use super::{Daemon, DaemonSettings, startup};
use dc_config::{ConfigDiff, EffectiveSetting, SiteConfig};
use tracing::{info, warn};

/// The tables of dc.toml whose changes are reported by their keys.
const SCHEDULER_TABLES: [&str; 5] = ["scheduler.", "cluster.", "priority.", "limits.", "alarms."];

fn scheduler_entries(config: &SiteConfig) -> Vec<EffectiveSetting> {
    let mut entries = config.entries.clone();
    entries.retain(|entry| SCHEDULER_TABLES.iter().any(|table| entry.name().starts_with(table)));
    entries
}

/// Returns the lines that say what has changed, and what takes a restart.
fn describe_changes(diff: &ConfigDiff, old: &SiteConfig, new: &SiteConfig) -> Vec<String> {
    let mut lines = Vec::new();
    if !diff.live.is_empty() {
        lines.push(format!("changed: {}", diff.live.join(" ")));
    }
    if !diff.needs_restart.is_empty() {
        lines.push(format!("takes effect when dcsched is started again: {}", diff.needs_restart.join(" ")));
    }
    if new.providers != old.providers || new.command_providers != old.command_providers {
        lines.push("takes effect when dcsched is started again: [[provider]]".to_owned());
    }
    lines
}

fn read_configuration(options: &super::DaemonOptions) -> Result<(SiteConfig, DaemonSettings), String> {
    let config = startup::load_config(options).map_err(|error| error.to_string())?;
    let settings = DaemonSettings::from_config(&config)?;
    Ok((config, settings))
}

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

    /// Reloads dc.toml, and adds its report to `lines`. Returns false, and changes nothing, if the file is invalid.
    pub(super) fn reload_configuration(&mut self, lines: &mut Vec<String>) -> bool {
        let (config, new) = match read_configuration(&self.options) {
            Ok(read) => read,
            Err(error) => {
                lines.extend(error.lines().map(str::to_owned));
                lines.push("the configuration was not reloaded".to_owned());
                return false;
            }
        };
        let mut in_force = scheduler_entries(&self.config);
        let mut diff = ConfigDiff::between(&in_force, &scheduler_entries(&config));
        diff.live.extend(self.config.policy.changed_tables(&config.policy));
        if new.site_policy.policy.features != self.settings.site_policy.policy.features {
            diff.live.push("features".to_owned());
        }
        if new.site_policy.policy.node_weights != self.settings.site_policy.policy.node_weights {
            diff.live.push("weight".to_owned());
        }
        lines.extend(describe_changes(&diff, &self.config, &config));
        let has_new_lease = new.lease_ms() != self.settings.lease_ms()
            || new.core.lease_terms != self.settings.core.lease_terms;
        self.config.policy = config.policy;
        self.settings.reload(&new);
        self.calendar_due = 0;
        self.alarms.schedule_immediate_check();
        let mut applied = self.refresh_policy_if_due();
        if applied.is_ok() {
            applied = self.accounting.reprice_running_jobs(&self.core, &self.job_cache, &mut self.journal);
        }
        if let Err(error) = applied {
            // A journal that has failed also ends the daemon when its progress is read.
            lines.push(error.to_string());
        }
        if self.groups.set_names(self.config.policy.group_names()) {
            lines.push(
                "new groups are being looked up: the log names unknown ones, and jobs that are held"
                    .to_owned(),
            );
        } else {
            lines.extend(queues::held_job_warnings(&self.core));
        }
        lines.extend(queues::unknown_user_warnings(&self.settings.site_policy));
        lines.extend(queues::unknown_node_warning(&self.core, &self.settings.site_policy));
        self.core.set_config(self.settings.core);
        if let Some(tls) = &self.listeners.tls {
            tls.set_limits(self.settings.connection_limits);
        }
        // Settings that need a restart are reported at each reload until they are in force.
        let needs_restart = |entry: &EffectiveSetting| diff.needs_restart.contains(&entry.name());
        in_force.retain(needs_restart);
        in_force.extend(config.entries.into_iter().filter(|entry| !needs_restart(entry)));
        self.config.entries = in_force;
        if has_new_lease {
            self.links
                .force_nodes_to_reregister(&mut self.connections, "the lease has changed: register again");
        }
        true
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
