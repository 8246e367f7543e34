//! Reboots the host on the scheduler's order, once other nodes have the checkpoints and results that are here.

use super::facts::BOOT_ID_PATH;
use super::hooks::{HookCommand, run_once};
use super::{NodeDaemon, NodeSystem, WorkerMessage};
use dc_model::cluster::FromNode;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use tracing::{info, warn};

/// The directory of dcd's state that has the result of the last order's program, in a file named by the boot's ID.
const RESULT_DIR: &str = "reboot";

impl NodeSystem {
    /// Follows a new order. An earlier one in this boot has failed, and its result does not count.
    pub(super) fn reboot_host(&mut self) {
        let _ = fs::remove_dir_all(self.state.path().join(RESULT_DIR));
        self.copies.store().set_leaving(false);
        self.continue_reboot();
    }

    /// Follows an order that this dcd or an earlier one may have had already.
    pub(super) fn continue_reboot(&mut self) {
        let copies = self.copies.clone();
        if copies.store().set_leaving(true) {
            return;
        }
        let program = self.settings.hooks.reboot.clone();
        let hook = program.map(|program| self.hook_command("reboot".to_owned(), &program, None, Vec::new()));
        let result_dir = self.state.path().join(RESULT_DIR);
        self.workers.start_on_own_thread(move || {
            let hook = hook
                .ok_or_else(|| "the node has no reboot program: set reboot in [node] of dc.toml".to_owned());
            WorkerMessage::RebootEnded(hook.and_then(|hook| {
                copies.hand_over()?;
                info!("rebooting this host");
                run_program(&hook, &result_dir)
            }))
        });
    }
}

fn run_program(hook: &HookCommand, result_dir: &Path) -> Result<(), String> {
    match create_result_file(result_dir) {
        Ok(path) => run_once(Some(hook), &path),
        // A disk that is full or read-only may be the very reason for the reboot.
        Err(_) => hook.run(),
    }
}

fn create_result_file(dir: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(dir)?;
    let path = dir.join(fs::read_to_string(BOOT_ID_PATH)?.trim_end());
    fs::File::options().append(true).create(true).open(&path)?;
    Ok(path)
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
