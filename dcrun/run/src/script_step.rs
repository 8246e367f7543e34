//! A dcrun in a batch script goes on where it was stopped when the script runs again. The UUID of its job is derived
//! from its script, its position there, its command line, its directory, its inputs and the variables that tell it from
//! an earlier step of the same command, so that the next run finds it.

mod calls;
pub mod script_run;
pub(crate) mod skip;
mod slurm_record;
pub(crate) mod tmpdir;

use crate::process_env::ProcessEnv;
use crate::recipe::load::recipe_options;
use crate::request::{NewJobRequest, SubtaskSource};
use crate::reuse::file_fingerprint;
use dc_client::history::state_directory;
use dc_model::JobUuid;
use dc_model::cluster::JobRow;
use dc_model::exit;
use dc_model::job::StdinOption;
use dc_sys::files::OpenDir;
use dc_sys::hash::hash64;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use tmpdir::without_tmpdir_name;

/// The line that a step appends to the script's log at its end.
const ENDED_LINE: &str = "ended";
/// The bits of a UUID's second word that count the steps which had ended before.
const ENDED_STEPS_MASK: u32 = 0xffff;

/// What an earlier run of the script has left for a step.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum EarlierStep {
    Nothing,
    /// The job with this number is the same step, and has not succeeded.
    Same(u64),
    /// This step has succeeded, and the job with this number was interrupted after it.
    Succeeded(u64),
    /// The job with this number was interrupted, but is another step.
    Different(u64),
}

#[derive(Debug)]
pub(crate) struct ScriptStep {
    /// Lists the steps of this run of the script as they start and end.
    log: PathBuf,
    script_hash: u64,
    step_hash: u64,
    attempt: u32,
    /// How many steps of this run had ended when this one began.
    ended_steps: u32,
    is_first_of_its_command: bool,
    pub has_restart_files: bool,
}

impl ScriptStep {
    /// Notes the start of a step. `None` outside a script, or if its directory or an input cannot be compared with
    /// that of a later run.
    pub(crate) fn begin(job: &NewJobRequest, at: &ProcessEnv) -> Option<Self> {
        if !is_in_script(at) || job.nodes.detach || job.options.items.is_some() {
            return None;
        }
        if tmpdir::is_in_random_directory(at) {
            return None;
        }
        let text = |name| at.var(name)?.to_str();
        let (subtask, attempt) = (text("DC_SUBTASK")?, text("DC_ATTEMPT")?.parse().ok()?);
        let script_hash = hash64(format!("{} {subtask}", text("DC_JOB_UUID")?).as_bytes());
        let log = log_of_run("steps", at)?;
        let inputs = input_fingerprints(job, &at.cwd)?;
        let command = without_tmpdir_name(format!("{job:?} {:?}", at.cwd).as_bytes(), at);
        let command = format!("{:016x}", hash64(&command));

        let mut file = calls::open_and_lock(&log).ok()?;
        let mut lines = String::new();
        file.read_to_string(&mut lines).ok()?;
        let variables: Vec<_> = hash_variables(at).iter().map(|hash| format!("{hash:016x}")).collect();
        let prefix = format!("{command} with ");
        let of_first = lines.lines().find_map(|line| line.strip_prefix(&prefix));
        let parameters: Vec<_> =
            variables.iter().filter(|it| of_first.is_some_and(|all| !all.contains(*it))).collect();
        let first_line =
            if of_first.is_none() { format!("{prefix}{}\n", variables.join(" ")) } else { String::new() };
        file.write_all(format!("{first_line}{command}\n").as_bytes()).ok()?;
        // Steps that start side by side do so in any order.
        let count = |wanted: &str| lines.lines().filter(|line| *line == wanted).count() as u32;
        let ended_steps = count(ENDED_LINE).min(ENDED_STEPS_MASK);
        let earlier_calls = count(&command);
        let step =
            format!("{earlier_calls} {command} {parameters:?} {inputs:?} {:?}", recipe_options(job, at));
        let has_restart_files = job.recipe.is_some() || !job.restart_files.checkpoint_files.is_empty();
        let step_hash = hash64(&without_tmpdir_name(step.as_bytes(), at));
        let is_first_of_its_command = earlier_calls == 0;
        Some(Self {
            log,
            script_hash,
            step_hash,
            attempt,
            ended_steps,
            is_first_of_its_command,
            has_restart_files,
        })
    }

    pub(crate) fn is_in_rerun(&self) -> bool {
        self.attempt > 1
    }

    /// The UUID of this step, if it starts anew.
    pub(crate) fn uuid(&self) -> JobUuid {
        self.uuid_in(self.attempt, self.ended_steps)
    }

    /// Whether a job was this step in the run with this attempt. The script may leave out steps that it knows to be
    /// finished. A further step before this one may have changed its input.
    fn was_this_step(&self, uuid: JobUuid, attempt: u32) -> bool {
        let ended_steps = (u128::from_be_bytes(uuid.0) >> 64) as u32 & ENDED_STEPS_MASK;
        let has_position = match self.is_first_of_its_command {
            true => self.ended_steps <= ended_steps,
            false => self.ended_steps == ended_steps,
        };
        has_position && uuid == self.uuid_in(attempt, ended_steps)
    }

    fn uuid_in(&self, attempt: u32, ended_steps: u32) -> JobUuid {
        let hash = hash64(format!("{} {} {attempt}", self.script_hash, self.step_hash).as_bytes());
        let own = hash & !u64::from(ENDED_STEPS_MASK) | u64::from(ended_steps);
        JobUuid((u128::from(own) << 64 | u128::from(self.script_hash)).to_be_bytes())
    }

    /// The directory that this step has left in an earlier run of its script, if it ran on the script's own cores.
    pub(crate) fn find_earlier_directory(&self, at: &ProcessEnv) -> Option<PathBuf> {
        let state =
            state_directory(|name| at.var(name).map(OsStr::to_owned)).filter(|_| self.is_in_rerun())?;
        let directories: Vec<_> = state.read_dir().ok()?.flatten().map(|it| it.path()).collect();
        (1..self.attempt).rev().find_map(|attempt| {
            let end = format!("-{:08x}", self.uuid_in(attempt, 0).short_id());
            let is_own = |path: &&PathBuf| {
                let record = || dc_spool::job::load(&OpenDir::open(path).ok()?).ok();
                path.as_os_str().as_bytes().ends_with(end.as_bytes())
                    && matches!(record(), Some(record) if self.was_this_step(record.uuid, attempt))
            };
            directories.iter().find(is_own).cloned()
        })
    }

    pub(crate) fn find_earlier(&self, jobs: &[JobRow]) -> EarlierStep {
        let mut of_script: Vec<_> =
            jobs.iter().filter(|job| job.uuid.0[8..] == self.script_hash.to_be_bytes()).collect();
        of_script.sort_by_key(|job| std::cmp::Reverse(job.id));
        let same = of_script
            .iter()
            .find(|job| (1..self.attempt).any(|attempt| self.was_this_step(job.uuid, attempt)));
        let interrupted = of_script.iter().find(|job| job.status > Some(exit::SIGNAL_BASE));
        match (same, interrupted) {
            (Some(same), _) if same.status != Some(exit::OK) => EarlierStep::Same(same.id),
            (Some(same), Some(interrupted)) if interrupted.id > same.id => {
                EarlierStep::Succeeded(interrupted.id)
            }
            (None, Some(interrupted)) => EarlierStep::Different(interrupted.id),
            _ => EarlierStep::Nothing,
        }
    }
}

impl Drop for ScriptStep {
    fn drop(&mut self) {
        // Without the line later steps have other positions, and may start anew.
        let _ = File::options()
            .append(true)
            .open(&self.log)
            .and_then(|mut it| it.write_all(format!("{ENDED_LINE}\n").as_bytes()));
    }
}

/// Whether this process runs in a script or an array task of dc, and not in a task of its srun.
fn is_in_script(at: &ProcessEnv) -> bool {
    let is_in_job = at.var("DC_ARRAY_TASK_ID").is_some() || at.var("DC_ALLOCATION").is_some();
    is_in_job && at.var("SLURM_STEP_ID").is_none()
}

/// Whether the enclosing script, of dc or of Slurm, has run before.
pub(crate) fn is_script_requeued(at: &ProcessEnv) -> bool {
    matches!(at.var("SLURM_RESTART_COUNT"), Some(count) if !count.is_empty() && count != "0")
}

/// A file for this run of the script. Its prefix has it removed with the job.
fn log_of_run(name: &str, at: &ProcessEnv) -> Option<PathBuf> {
    let subtask = at.var("DC_SUBTASK")?.to_str()?;
    let attempt = at.var("DC_ATTEMPT")?.to_str()?;
    Some(Path::new(at.var("DC_SPOOL")?).join(format!(".tmp-{name}-{subtask}-{attempt}")))
}

/// Whether a script may have set this variable as a parameter of its step.
pub(crate) fn is_parameter(name: &[u8]) -> bool {
    !name.starts_with(b"DC_") && !name.starts_with(b"SLURM_") && !matches!(name, b"_" | b"OLDPWD" | b"SHLVL")
}

/// A hash of each variable that may be a parameter.
fn hash_variables(at: &ProcessEnv) -> Vec<u64> {
    let variables = at.vars.iter().filter(|(name, _)| is_parameter(name.as_bytes()));
    let mut hashes: Vec<_> = variables
        .map(|variable| hash64(&without_tmpdir_name(format!("{variable:?}").as_bytes(), at)))
        .collect();
    hashes.sort_unstable();
    hashes
}

/// The state of each file that the command line declares, and of standard input. `None` if one is a pipe.
fn input_fingerprints(job: &NewJobRequest, cwd: &Path) -> Option<Vec<String>> {
    let sources = std::iter::once(&job.work).chain(job.other_programs.iter().map(|it| &it.work));
    let mut files: Vec<PathBuf> = sources
        .flat_map(|work| match work {
            SubtaskSource::Plain => Vec::new(),
            SubtaskSource::Pieces(map) => map.files.clone(),
            SubtaskSource::Domain { file, .. }
            | SubtaskSource::List { file, .. }
            | SubtaskSource::Commands { file }
            | SubtaskSource::Weights { file } => vec![file.clone()],
        })
        .collect();
    files.extend(job.nodes.bcast.iter().cloned());
    files.push(match &job.options.streams.stdin {
        StdinOption::File(name) => OsStr::from_bytes(name).into(),
        _ => "-".into(),
    });
    let fingerprint = |file: PathBuf| {
        let path = if file == Path::new("-") { "/dev/stdin".into() } else { cwd.join(file) };
        if path.metadata().ok()?.file_type().is_char_device() {
            Some(String::new())
        } else {
            file_fingerprint(&path)
        }
    };
    files.into_iter().map(fingerprint).collect()
}
