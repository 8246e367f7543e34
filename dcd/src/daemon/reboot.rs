//! Reboots the host on the scheduler's order, once other nodes have the checkpoints and results that are here.

use super::{NodeDaemon, NodeSystem, WorkerMessage};
use dc_model::cluster::FromNode;
use tracing::{info, warn};

impl NodeSystem {
    pub(super) fn reboot_host(&mut self) {
        let copies = self.copies.clone();
        if copies.store().set_leaving(true) {
            return;
        }
        let program = self.settings.hooks.reboot.clone();
        let hook = program.map(|program| self.hook_command("reboot".to_owned(), &program, None, Vec::new()));
        self.workers.start_on_own_thread(move || {
            let hook = hook
                .ok_or_else(|| "the node has no reboot program: set reboot in [node] of dc.toml".to_owned());
            WorkerMessage::RebootEnded(hook.and_then(|hook| {
                copies.hand_over()?;
                info!("rebooting this host");
                hook.run()
            }))
        });
    }
}

impl NodeDaemon {
    /// A reboot program that has succeeded may only have asked for the reboot, so the node stays closed to copies.
    pub(super) fn on_reboot_ended(&mut self, ended: Result<(), String>, now: u64) {
        let Err(reason) = ended else { return };
        warn!("cannot reboot: {reason}");
        self.system.copies.store().set_leaving(false);
        self.agent.send(&mut self.system, &FromNode::RebootFailed { reason }, now);
    }
}
