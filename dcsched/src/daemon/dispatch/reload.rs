//! Applies a configuration, definitions and a peers file that have changed. Settings that may change at run time take
//! effect; the others are reported.

use super::Daemon;
use crate::daemon::definitions;
use crate::daemon::error::DaemonError;
use crate::daemon::journal::aux_state::definitions::DefinitionTable;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, HandlerError, Reply};
use crate::daemon::net::connections::WaitingClient;
use crate::daemon::requests::queues;
use crate::daemon::settings::DaemonSettings;
use crate::daemon::settings_reader::{NewSettings, SettingsChange};
use crate::site_policy::SitePolicy;
use dc_config::{ConfigDiff, EffectiveSetting, SiteConfig};
use dc_model::cluster::ToClient;
use dc_model::cluster::definitions::DefinitionChange;
use dcsched_core::cluster::policy_warnings;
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

impl Daemon {
    /// Has the settings read again. The `client` gets its answer once they are in force.
    pub(in crate::daemon) fn start_reading_settings(
        &mut self,
        change: SettingsChange,
        client: Option<WaitingClient>,
    ) {
        let client = client.filter(|client| self.connections.park_for_worker(client.connection));
        self.settings_reader.start(
            change,
            self.journal.aux_state().definitions.definitions().clone(),
            client,
        );
    }

    /// Journals changes of accounts, users and QOS, unless other changes have come since `version`.
    pub(super) fn on_define(
        &mut self,
        caller: Caller,
        version: u64,
        changes: Vec<DefinitionChange>,
    ) -> Result<Reply, HandlerError> {
        caller.require(Permission::Operate, None)?;
        let table = &self.journal.aux_state().definitions;
        if version != table.version() {
            let definitions = Box::new(definitions::site_definitions(&self.config.policy, table));
            return Ok(Reply::WhenDurable(ToClient::Definitions { request: caller.request, definitions }));
        }
        definitions::check_changes(&self.config.policy, table, &changes)?;
        let (kind, payload) = DefinitionTable::record(&changes);
        if payload.len() > dcsched_store::PAYLOAD_BYTES_MAX {
            return Err("these changes are too large for one request: make them in parts".into());
        }
        for change in &changes {
            let verb = if matches!(change, DefinitionChange::Put(_)) { "defines" } else { "deletes" };
            info!(uid = caller.principal.uid(), "an operator {verb} {}", change.key());
        }
        self.journal.append_aux_record((kind, payload))?;
        self.start_reading_settings(SettingsChange::Definitions, Some(caller.client()));
        Ok(Reply::None)
    }

    /// Applies what the thread has read, and answers the clients that have asked for it.
    pub(in crate::daemon) fn on_settings_read(&mut self) -> Result<(), DaemonError> {
        for (settings, client) in self.settings_reader.take_results() {
            let report = self.apply_settings(settings);
            let Some(client) =
                client.filter(|client| self.connections.resume_after_worker(client.connection))
            else {
                continue;
            };
            let outcome = match report {
                Ok(text) => Ok(Reply::WhenDurable(ToClient::Text { request: client.request, text })),
                Err(text) => Err(HandlerError::Refused(text.replace('\n', "; "))),
            };
            self.answer(client, outcome)?;
        }
        Ok(())
    }

    /// Returns a report of the changes. It is the error if dc.toml or the peers file cannot be read; such a file
    /// changes nothing.
    fn apply_settings(&mut self, settings: NewSettings) -> Result<String, String> {
        let mut lines = Vec::new();
        let read = match settings {
            NewSettings::Definitions(policy) => return Ok(self.apply_definitions(*policy)),
            NewSettings::File(read) => read,
        };
        let configured = self.apply_configuration(read, &mut lines);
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

    /// Returns a line for each new warning.
    fn apply_definitions(&mut self, policy: SitePolicy) -> String {
        let old = std::mem::replace(&mut self.settings.site_policy, policy);
        let new = &self.settings.site_policy;
        let mut lines: Vec<String> =
            new.warnings.iter().filter(|line| !old.warnings.contains(line)).cloned().collect();
        if old.policy.accounts.len() == 1 && new.policy.accounts.len() > 1 {
            lines.push(
                "this is the first account: from here on only the users of accounts may submit jobs"
                    .to_owned(),
            );
        }
        self.calendar_due = 0;
        lines.extend(self.refresh_policy_if_due().err().map(|error| error.to_string()));
        lines.extend(queues::held_job_warnings(&self.core));
        lines.into_iter().map(|line| line + "\n").collect()
    }

    /// Applies a dc.toml, and adds its report to `lines`. Returns false, and changes nothing, if the file is invalid.
    pub(in crate::daemon) fn apply_configuration(
        &mut self,
        read: Result<Box<(SiteConfig, DaemonSettings)>, String>,
        lines: &mut Vec<String>,
    ) -> bool {
        let (config, new) = match read {
            Ok(read) => *read,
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
        if new.site_policy.policy.tmp_disks != self.settings.site_policy.policy.tmp_disks {
            diff.live.push("tmp_disk".to_owned());
        }
        lines.extend(describe_changes(&diff, &self.config, &config));
        let has_new_lease = new.lease_ms() != self.settings.lease_ms()
            || new.core.lease_terms != self.settings.core.lease_terms;
        self.config.policy = config.policy;
        self.settings.reload(new);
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
        lines.extend(self.settings.site_policy.warnings.iter().cloned());
        lines.extend(queues::unknown_node_warning(&self.core, &self.settings.site_policy));
        lines.extend(policy_warnings(self.core.tables()));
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
