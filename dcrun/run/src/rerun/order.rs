//! What `dcrun --rerun` tells the saved command that it executes.

use crate::cli::DcrunArgs;
use crate::reuse::OutputFile;
use dc_client::history::JobLogPath;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::LazyLock;

/// The variable that carries a [`RerunOrder`]. No job inherits it.
pub const ORDER_VARIABLE: &str = "DC_RERUN";

/// The options that a rerun changes, also for later reruns.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct RerunOptions {
    pub time: Option<String>,
    pub mem: Option<String>,
    pub mem_per_cpu: Option<String>,
    pub cores: Option<String>,
    pub ntasks: Option<String>,
    pub queue: Option<String>,
    pub account: Option<String>,
    pub qos: Option<String>,
    pub exclude: Option<String>,
    pub notify: Option<String>,
    subtask_time: Option<String>,
    subtasks: Option<JobLogPath>,
    keep_going: bool,
    partial: bool,
}

impl RerunOptions {
    /// The ids of dcrun's arguments that go with `--rerun`.
    pub(super) const FOR_ALL_JOBS: &str = "rerun all force export time mem mem_per_cpu cores ntasks queue account qos \
        exclude notify detach sched local quiet verbose";
    pub(super) const FOR_DCRUN_JOBS: &str = "subtask_time subtasks keep_going partial json";

    /// Replaces an option's value, if a rerun has given one.
    pub fn replace(option: &mut Option<String>, given: &Option<String>) {
        if given.is_some() {
            option.clone_from(given);
        }
    }

    #[must_use]
    pub fn changes_memory(&self) -> bool {
        self.mem.is_some() || self.mem_per_cpu.is_some()
    }

    /// The resources that an earlier rerun has set, and that this command line leaves as they are.
    pub(super) fn inherited(&self, cli: &DcrunArgs) -> Vec<String> {
        let memory = cli.mem.clone().or(cli.mem_per_cpu.clone());
        let mut words = Vec::new();
        for (name, earlier, given) in [
            ("-t", &self.time, &cli.time),
            ("--mem", &self.mem, &memory),
            ("--mem-per-cpu", &self.mem_per_cpu, &memory),
            ("-c", &self.cores, &cli.cores),
            ("-n", &self.ntasks, &cli.ntasks),
            ("-p", &self.queue, &cli.queue),
        ] {
            if let (Some(value), None) = (earlier, given) {
                words.push(format!("{name} {value}"));
            }
        }
        words
    }

    /// Adds the options of a command line with `--rerun`.
    pub(super) fn add(&mut self, cli: &DcrunArgs) {
        if cli.mem.is_some() || cli.mem_per_cpu.is_some() {
            self.mem.clone_from(&cli.mem);
            self.mem_per_cpu.clone_from(&cli.mem_per_cpu);
        }
        Self::replace(&mut self.time, &cli.time);
        Self::replace(&mut self.cores, &cli.cores);
        Self::replace(&mut self.ntasks, &cli.ntasks);
        Self::replace(&mut self.queue, &cli.queue);
        Self::replace(&mut self.account, &cli.account);
        Self::replace(&mut self.qos, &cli.qos);
        Self::replace(&mut self.exclude, &cli.exclude);
        Self::replace(&mut self.notify, &cli.notify);
        Self::replace(&mut self.subtask_time, &cli.subtask_time);
        if let Some(file) = &cli.subtasks {
            self.subtasks = Some(file.as_path().into());
        }
        self.keep_going |= cli.keep_going;
        self.partial |= cli.partial;
    }

    fn apply(&self, cli: &mut DcrunArgs) {
        if self.changes_memory() {
            cli.mem.clone_from(&self.mem);
            cli.mem_per_cpu.clone_from(&self.mem_per_cpu);
        }
        Self::replace(&mut cli.time, &self.time);
        Self::replace(&mut cli.cores, &self.cores);
        Self::replace(&mut cli.ntasks, &self.ntasks);
        Self::replace(&mut cli.queue, &self.queue);
        Self::replace(&mut cli.account, &self.account);
        Self::replace(&mut cli.qos, &self.qos);
        Self::replace(&mut cli.exclude, &self.exclude);
        Self::replace(&mut cli.notify, &self.notify);
        Self::replace(&mut cli.subtask_time, &self.subtask_time);
        if let Some(file) = &self.subtasks {
            let list = if cli.commands.is_some() { &mut cli.commands } else { &mut cli.subtasks };
            *list = Some(file.clone().into());
        }
        cli.keep_going |= self.keep_going;
        cli.partial |= self.partial;
    }
}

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
