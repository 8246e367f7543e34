//! Rereads dc.toml and the peers file at SIGHUP: applies what can change while dcd runs, and logs the names
//! of other changed settings.

use super::{NodeDaemon, NodeSettings};
use dc_config::{ConfigDiff, NodeConfigSettings};
use tracing::{info, warn};

/// A callback that rereads this node's settings from dc.toml.
type ReadNodeConfigFn = Box<dyn FnMut() -> Result<NodeConfigSettings, String>>;

/// The effective dc.toml settings, and how to reread them.
pub(super) struct ReloadableNodeConfig {
    node: NodeConfigSettings,
    read: ReadNodeConfigFn,
}

impl std::fmt::Debug for ReloadableNodeConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Configured").field("node", &self.node).finish_non_exhaustive()
    }
}

impl NodeDaemon {
    /// Enables rereading dc.toml at SIGHUP through `read`; `node` holds the settings that dcd was started with.
    #[must_use]
    pub fn with_reload(
        mut self,
        node: NodeConfigSettings,
        read: impl FnMut() -> Result<NodeConfigSettings, String> + 'static,
    ) -> Self {
        self.reloadable_config = Some(ReloadableNodeConfig { node, read: Box::new(read) });
        self
    }

    /// Reads the peers file again.
    fn reload_peers(&mut self, now: u64) {
        let Some(identities) = &mut self.system.identities else { return };
        match identities.peers.reload_if_changed() {
            Ok(has_changed) => info!(has_changed, "read the peers file"),
            Err(error) => return warn!("the peers file was not reloaded: {error}"),
        }
        let mut events = Vec::new();
        self.system.uplink.recheck_scheduler_key(identities, now, &mut events);
        self.on_uplink_events(events, now);
    }

    pub(super) fn reload(&mut self, now: u64) {
        self.reload_peers(now);
        self.system.hardware.scan_at_once();
        let Some(configured) = &mut self.reloadable_config else { return };
        let node = match (configured.read)() {
            Ok(node) => node,
            Err(error) => {
                return warn!(
                    "the configuration was not reloaded: {}",
                    dc_model::syntax::escape::escape_controls(&error)
                );
            }
        };
        let diff = ConfigDiff::between(&configured.node.entries, &node.entries);
        if !diff.needs_restart.is_empty() {
            warn!("to take effect when dcd is started again: {}", diff.needs_restart.join(", "));
        }
        // Changes that need a restart are logged at every reload until they are in force.
        let is_live = |name: &String| diff.live.contains(name);
        for entry in &mut configured.node.entries {
            if let Some(new) =
                node.entries.iter().find(|new| new.name() == entry.name() && is_live(&new.name()))
            {
                *entry = new.clone();
            }
        }
        info!(
            "read the configuration; changed: {}",
            if diff.live.is_empty() { "nothing".to_owned() } else { diff.live.join(", ") }
        );
        let new = NodeSettings::from_config(&node, self.system.settings.synthetic);
        let needs_registration = (self.system.settings.speed_permille, self.system.settings.memory_max_bytes)
            != (new.speed_permille, new.memory_max_bytes)
            || self.system.settings.needs_occupancies() != new.needs_occupancies();
        self.system.settings.speed_permille = new.speed_permille;
        self.system.settings.memory_max_bytes = new.memory_max_bytes;
        self.system.settings.retry_max = new.retry_max;
        self.system.settings.propagate = new.propagate;
        self.system.uplink.set_retry_max(new.retry_max);
        self.system.settings.hooks = new.hooks;
        if needs_registration {
            self.agent.disconnect(
                &mut self.system,
                "reconnecting to report this node's new configuration".to_owned(),
                now,
            );
        }
    }
}
