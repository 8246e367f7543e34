//! The options that `dcrun --rerun` lays over a saved command line.

use crate::cli::DcrunArgs;
use dc_client::history::JobLogPath;
use serde::{Deserialize, Serialize};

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
    pub(crate) const FOR_ALL_JOBS: &str = "rerun all force export time mem mem_per_cpu cores ntasks queue account qos \
        exclude notify detach sched local quiet verbose";
    pub(crate) const FOR_DCRUN_JOBS: &str = "subtask_time subtasks keep_going partial json";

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
    pub(crate) fn inherited(&self, cli: &DcrunArgs) -> Vec<String> {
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
    pub(crate) fn add(&mut self, cli: &DcrunArgs) {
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

    pub(crate) fn apply(&self, cli: &mut DcrunArgs) {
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
