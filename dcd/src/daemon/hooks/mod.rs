//! Runs the operator's hooks. `occupancies` decides when a prolog or an epilog is due, and `checks` when the health check
//! is.

mod command;
mod programs;
mod supervisor;
mod variables;

pub use command::HookCommand;
pub use supervisor::{run_once, supervise_hook};
pub(super) use variables::job_variables;

use super::NodeSystem;
use dc_spool::layout::SLURM_COMMANDS_DIR;
use std::path::{Path, PathBuf};
use std::time::Duration;

impl NodeSystem {
    /// `uid` is the user of the job, if the hook has one.
    pub(super) fn hook_command(
        &mut self,
        name: String,
        program: &Path,
        uid: Option<u32>,
        mut env: Vec<String>,
    ) -> HookCommand {
        let commands = self.slurm_commands_dir();
        let settings = &self.settings;
        env.extend(["DC_NODELIST", "SLURMD_NODENAME"].map(|it| format!("{it}={}", settings.name)));
        let of_commands = dc_exec::slurm_command_variables(commands.as_deref());
        env.extend(of_commands.into_iter().map(|(name, value)| format!("{name}={value}")));
        let schedulers = dc_config::format_endpoints(&settings.schedulers);
        env.push(format!("{}={schedulers}", dc_config::SCHEDULER_VARIABLE));
        env.extend(settings.config_file.iter().map(|file| format!("DC_CONFIG={}", file.display())));
        env.extend(std::env::var("HOME").map(|home| format!("HOME={home}")));
        HookCommand {
            name,
            program: program.to_owned(),
            uid,
            exec: settings.exec.clone(),
            env,
            timeout: Duration::from_millis(settings.hooks.timeout_ms),
        }
    }

    fn slurm_commands_dir(&mut self) -> Option<PathBuf> {
        if self.slurm_commands.is_none() {
            // The links of an earlier dcd may lead to another installation.
            let _ = std::fs::remove_dir_all(self.state.path().join(SLURM_COMMANDS_DIR));
            self.slurm_commands =
                dc_starter::launch::slurm_commands::slurm_commands_dir(self.state.path()).ok();
        }
        self.slurm_commands.clone()
    }
}
