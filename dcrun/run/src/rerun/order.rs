//! What `dcrun --rerun` tells the saved command that it executes.

use crate::cli::DcrunArgs;
use crate::process_env::ORDER_VARIABLE;
use crate::rerun_store::RerunOptions;
use crate::reuse::OutputFile;
use dc_client::history::JobLogPath;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::LazyLock;

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct RerunOrder {
    /// The process that executes the command, or starts it for a follower. The order is for none of the command's
    /// own children, such as that of `--notify`.
    pub(super) pid: u32,
    /// The uuid of the earlier job.
    pub(super) of: String,
    /// Whether the job is rerun because one that it depends on is.
    pub is_follower: bool,
    pub(super) all: bool,
    /// Whether rows are kept although their program, input or output has changed.
    pub(super) force: bool,
    /// Whether the program or an input of a job without rows has changed since it has failed.
    pub(super) is_outdated: bool,
    /// The file on standard output, before the rerun's first message.
    pub(super) output: Option<OutputFile>,
    /// The uuid of the job whose rows are kept, if that is not the earlier job.
    pub(super) rows_of: Option<String>,
    pub(super) has_exports: bool,
    pub(super) umask: Option<u32>,
    pub options: RerunOptions,
    /// The job's dependencies, on the reruns of the jobs that it has named.
    pub dependency: Option<String>,
    pub detach: bool,
    pub(super) local: bool,
    pub(super) quiet: bool,
    pub(super) verbose: bool,
    pub(super) has_json: bool,
    pub(super) json_file: Option<JobLogPath>,
}

impl RerunOrder {
    /// The order for this process, if it is a rerun.
    #[must_use]
    pub fn current() -> Option<&'static Self> {
        static ORDER: LazyLock<Option<RerunOrder>> = LazyLock::new(|| {
            let order: RerunOrder = serde_json::from_str(&std::env::var(ORDER_VARIABLE).ok()?).ok()?;
            let pid =
                if order.is_follower { std::os::unix::process::parent_id() } else { std::process::id() };
            if order.pid == pid { Some(order) } else { None }
        });
        ORDER.as_ref()
    }

    /// Gives this process the earlier job's umask, if it is a rerun.
    pub fn restore_umask() {
        if let Some(Self { umask: Some(umask), .. }) = Self::current() {
            nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(*umask));
        }
    }

    /// Changes the saved command line of a dcrun.
    pub(crate) fn apply(&self, cli: &mut DcrunArgs) {
        self.options.apply(cli);
        if cli.dependency.is_some() && cli.sched.is_none() {
            cli.wants_scheduler = true;
        }
        cli.dependency.clone_from(&self.dependency);
        cli.detach = self.detach || cli.detach && !self.local;
        cli.local = self.local || cli.local && !self.detach;
        cli.quiet = self.quiet || cli.quiet && !self.verbose;
        cli.verbose = self.verbose || cli.verbose && !self.quiet;
        if self.has_json {
            cli.json = Some(self.json_file.clone().map(PathBuf::from));
        }
        // A directory that still exists belongs to the earlier job.
        let is_taken = |directory: &mut PathBuf| directory.join(dc_spool::layout::JOB_FILE).exists();
        cli.spool.take_if(is_taken);
        if cli.continue_in.take_if(is_taken).is_some() {
            cli.requeue = false;
        }
        cli.skip_if_done = false;
        cli.force = false;
    }

    pub(super) fn say(&self, text: &str) {
        if !self.quiet {
            crate::messages::print_message(text);
        }
    }
}
