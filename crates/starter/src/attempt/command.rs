//! The program, arguments and variables of one rank, and the plan for its launch.

use crate::job::{StarterJob, nul_byte_error};
use crate::launch::env::{own_directory, path_var};
use crate::launch::gpu_env::ALLOWED_GPUS_VARIABLE;
use crate::rank_io::setup::RankStdio;
use crate::table::{AttemptEntry, AttemptKey, AttemptTable};
use dc_host::launch::{ProcessLaunchError, ProcessLaunchPlan, ProcessLauncher};
use dc_model::LaunchStage;
use dc_model::args::SubtaskArgEntry;
use dc_sys::oom::OOM_KILLS_VARIABLE;
use nix::errno::Errno;
use std::ffi::{CStr, CString};

pub const UNKNOWN_ATTEMPT_ERROR: ProcessLaunchError =
    ProcessLaunchError { stage: LaunchStage::Clone, errno: Errno::EINVAL as i32 };

/// What a launch adds to the job's environment and command line.
#[derive(Debug)]
pub struct RankCommand {
    pub variables: Vec<CString>,
    args: Vec<CString>,
    /// Overrides the job's program, and its arguments.
    program: Option<CString>,
}

impl RankCommand {
    /// `holder` is the attempt that has the control group of the process.
    pub fn new(
        job: &StarterJob,
        table: &AttemptTable,
        key: AttemptKey,
        holder: AttemptKey,
    ) -> Result<Self, ProcessLaunchError> {
        let entry = table.get(key).ok_or(UNKNOWN_ATTEMPT_ERROR)?;
        let launch = &entry.launch;
        let origin = entry.restart_checkpoint.as_ref();
        let mut variables = job.env.launch_vars(launch, entry.local_rank, origin).map_err(nul_byte_error)?;
        let cgroup = table.get(holder).and_then(|holder| holder.cgroup.as_ref());
        variables.extend(job.env.gpus.vars(launch, cgroup));
        variables.extend(cgroup.and_then(|group| path_var(OOM_KILLS_VARIABLE, group.oom_kills_file()?)));
        let mut args = Vec::with_capacity(launch.args.len());
        let mut program = None;
        for entry in &launch.args {
            match SubtaskArgEntry::from(&entry[..]) {
                SubtaskArgEntry::Argument(text) => args.push(CString::new(text).map_err(nul_byte_error)?),
                SubtaskArgEntry::Variable(text) if text.starts_with(ALLOWED_GPUS_VARIABLE.as_bytes()) => {}
                SubtaskArgEntry::Variable(text) => {
                    variables.push(CString::new(text).map_err(nul_byte_error)?)
                }
                SubtaskArgEntry::Program { path, .. } => {
                    program = Some(job.resolve_program(path).map_err(nul_byte_error)?)
                }
            }
        }
        Ok(Self { variables, args, program })
    }

    fn program<'a>(&'a self, job: &'a StarterJob) -> &'a CStr {
        self.program.as_ref().unwrap_or(&job.program)
    }

    fn argv<'a>(&'a self, job: &'a StarterJob) -> [&'a [CString]; 2] {
        match self.program {
            Some(_) => [&[], &self.args],
            None => [&job.argv, &self.args],
        }
    }

    /// Runs `wrapper` in place of the rank's program. It gets that program and its arguments after its own `argv`.
    pub fn wrap(&mut self, wrapper: &CStr, mut argv: Vec<CString>, job: &StarterJob) {
        argv.push(self.program(job).to_owned());
        argv.extend(self.argv(job).into_iter().flatten().skip(1).cloned());
        self.program = Some(wrapper.to_owned());
        self.args = argv;
    }

    /// Has the command run in the job's container, if there is one, and starts that. `tmpdir` has the variables of a
    /// script's temporary directory.
    pub fn enter_container(
        &mut self,
        job: &mut StarterJob,
        tmpdir: &[CString],
        launcher: &mut ProcessLauncher,
    ) -> Result<(), ProcessLaunchError> {
        if let Some(container) = &mut job.container {
            container.start(
                launcher,
                [job.env.shared_vars(), tmpdir],
                job.cwd.as_deref(),
                job.rank_nofile_limits,
            )?;
        }
        if let Some(container) = &job.container {
            let (program, args) = container.wrap(self.program(job), &self.argv(job).concat());
            self.program = Some(program);
            self.args = args;
        }
        Ok(())
    }

    pub fn plan<'a>(
        &'a self,
        job: &'a StarterJob,
        entry: &'a AttemptEntry,
        stdio: &'a RankStdio,
    ) -> ProcessLaunchPlan<'a> {
        let mut plan = ProcessLaunchPlan {
            argv: self.argv(job),
            env: [job.env.shared_vars(), &self.variables],
            cwd: own_directory(&self.variables).or(job.cwd.as_deref()),
            cgroup_join_files: entry.cgroup_join_files(),
            stdin: stdio.stdin(),
            stderr: stdio.stderr(),
            ..job.unbound_plan(self.program(job), &[], stdio.stdout())
        };
        if job.binds_cpus {
            plan.cpus = &entry.launch.cpus;
        }
        if job.binds_cpus && job.prefers_memory {
            plan.numa = match &job.memory_binding {
                Some(binding) => binding.policy_of(entry.local_rank as usize, &entry.launch.cpus),
                None => entry.launch.numa.map(dc_host::launch::MemoryPolicy::Prefer),
            };
        }
        plan
    }

    /// The strings that a prelaunched process needs until its exec.
    pub fn into_strings(self) -> impl Iterator<Item = CString> {
        self.variables.into_iter().chain(self.args).chain(self.program)
    }
}
