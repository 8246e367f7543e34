//! Executes a saved command again.

use super::done_rows::EndedJob;
use super::earlier_job::{JobScheduler, enter_saved_job};
use super::environment::{self, Variables};
use super::{RerunError, RerunOrder};
use crate::cli::DcrunArgs;
use crate::process_env::{ORDER_VARIABLE, ProcessEnv};
use crate::request::SchedulerChoice;
use crate::rerun_store::{RerunOptions, Reruns, SavedInput, SavedJob};
use crate::reuse::{Change, OutputFile, SourceCheck};
use clap::CommandFactory;
use clap::parser::ValueSource;
use nix::libc::{S_IFCHR, S_IFMT, S_IFSOCK};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

const SHOWN_VARIABLES_MAX: usize = 4;

/// Replaces this process by the rerun of a job. Returns only if there is nothing to run, or with an error.
pub(crate) fn rerun_job(
    word: &OsStr,
    mut cli: DcrunArgs,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<(), RerunError> {
    let named = enter_saved_job(word, sched, at)?;
    let reruns = Reruns::read();
    let job = reruns.of(&named.uuid).pop().unwrap_or(&named);
    check_options(job)?;
    if let Some(file) = cli.subtasks.as_mut().filter(|file| file.as_os_str() != "-") {
        *file = at.cwd.join(&file);
    }
    let mut order = RerunOrder {
        all: cli.all,
        force: cli.force,
        output: OutputFile::at_start(),
        has_exports: !cli.export.is_empty(),
        options: job.options.clone(),
        detach: cli.detach,
        local: cli.local,
        quiet: cli.quiet,
        verbose: cli.verbose,
        has_json: cli.json.is_some(),
        json_file: cli.json.iter().flatten().next().map(|file| at.cwd.join(file).as_path().into()),
        ..RerunOrder::default()
    };
    order.options.add(&cli);
    let label = job.label();
    if job.uuid != named.uuid {
        order.say(&format!("job {} was last rerun as job {label}", named.label()));
    }
    let environment = environment::for_rerun(job, &cli.export)?;
    let mut scheduler = JobScheduler::connect(job, &environment.variables)?;
    if !collect_done_work(job, &mut order, scheduler.as_mut())? {
        return Ok(());
    }
    if let Some(scheduler) = &mut scheduler {
        order.dependency = Some(scheduler.renewed_dependencies(job, &reruns)?.to_string());
    }
    if job.input == SavedInput::Pipe && !is_stdin_given() && cli.subtasks.is_none() && !cli.force {
        return Err(RerunError::NeedsInput { job: label });
    }
    if !job.has_rows {
        order.say(&format!("rerun of job {label}: keeps nothing, and runs it from the beginning"));
    }
    let inherited = job.options.inherited(&cli);
    if !inherited.is_empty() {
        order.say(&format!("it has {} from an earlier rerun", inherited.join(" ")));
    }
    if !environment.not_taken.is_empty() && cli.export.is_empty() {
        let names = &environment.not_taken;
        let shown = names[..names.len().min(SHOWN_VARIABLES_MAX)].join(", ");
        let more = if names.len() > SHOWN_VARIABLES_MAX { " and more" } else { "" };
        order.say(&format!("it has the job's variables; --export ALL takes this shell's {shown}{more}"));
    }
    let mut command = saved_command(job, order, environment.variables)?;
    let source = command.exec();
    Err(RerunError::File { path: command.get_program().into(), source })
}

/// Whether standard input is a pipe or a file, and not a terminal or /dev/null.
pub(super) fn is_stdin_given() -> bool {
    let Ok(stdin) = nix::sys::stat::fstat(std::io::stdin()) else { return false };
    ![S_IFCHR, S_IFSOCK].contains(&(stdin.st_mode & S_IFMT))
}

/// Refuses the options on this process's command line that a rerun would not obey.
fn check_options(job: &SavedJob) -> Result<(), RerunError> {
    let command = DcrunArgs::command();
    let words = crate::launcher_options::translate_options(std::env::args_os().collect()).unwrap_or_default();
    let given = command.clone().try_get_matches_from(words).unwrap_or_default();
    for argument in command.get_arguments() {
        let id = argument.get_id().as_str();
        let is_in = |list: &str| list.split(' ').any(|listed| listed == id);
        if given.value_source(id) != Some(ValueSource::CommandLine) || is_in(RerunOptions::FOR_ALL_JOBS) {
            continue;
        }
        let of = match is_in(RerunOptions::FOR_DCRUN_JOBS) {
            true if job.command != "dcrun" => " of a script",
            true if id == "subtasks" && !job.has_rows => " of a job without rows",
            true => continue,
            false => "",
        };
        let option = match argument.get_long() {
            Some(name) => format!("--{name}"),
            None => "the command".to_owned(),
        };
        return Err(RerunError::FixedOption { option, of });
    }
    Ok(())
}

/// What makes the work of a job without rows outdated. Its own output may be among that, unless `since_ns` is its end.
fn change_of_whole_job(job: &SavedJob, since_ns: u64) -> Option<Change> {
    let cwd = PathBuf::from(job.cwd.clone());
    SourceCheck::changed_program(&job.programs)
        // A sweep has no rows either if the disk had no room for them.
        .or_else(|| SourceCheck::changed_program(&job.copied))
        .or_else(|| job.sources().first_differing(&cwd, since_ns))
        .map(Change::File)
}

/// Saves the rows that the job has done. Returns whether its command has to run.
pub(super) fn collect_done_work(
    job: &SavedJob,
    order: &mut RerunOrder,
    mut scheduler: Option<&mut JobScheduler>,
) -> Result<bool, RerunError> {
    let mut ended = EndedJob::find(job, scheduler.as_deref_mut())?;
    if order.all {
        return Ok(true);
    }
    if job.has_rows {
        ended.save_done_rows()?;
        if job.repeats_current_rows
            && ended.was_cancelled_without_rows()
            && let Some(earlier) = job.replaces.as_deref().and_then(crate::rerun_store::find)
        {
            crate::messages::print_message(&format!(
                "job {} was cancelled before its --all had done anything, so the results of job {} still count",
                job.label(),
                earlier.label()
            ));
            order.rows_of = Some(earlier.uuid.clone());
            return collect_done_work(&earlier, order, scheduler);
        }
    } else if ended.has_succeeded() {
        let label = job.label();
        let lost = || job.sources().lost_output(&PathBuf::from(job.cwd.clone()), order.output);
        if let Some(change) = change_of_whole_job(job, 0).or_else(lost).filter(|_| !order.force) {
            return Err(RerunError::Outdated {
                job: label,
                why: format!("the job has succeeded, but {change}"),
            });
        }
        order.say(&format!("job {label} has succeeded: dcrun --rerun {label} --all runs it again"));
        return Ok(false);
    } else if !order.force {
        order.is_outdated = change_of_whole_job(job, ended.end_ns().unwrap_or(u64::MAX)).is_some();
    }
    Ok(true)
}

pub(super) fn saved_command(
    job: &SavedJob,
    mut order: RerunOrder,
    variables: Variables,
) -> Result<Command, RerunError> {
    order.pid = std::process::id();
    order.of.clone_from(&job.uuid);
    order.umask = job.umask;
    order.dependency.take_if(|list| list.is_empty());
    // All commands are one executable, which goes by its first argument.
    let mut command = Command::new(std::env::current_exe().map_err(RerunError::file("dcrun"))?);
    command.arg0(&job.command).args(job.arguments.iter().cloned().map(PathBuf::from));
    command.current_dir(PathBuf::from(job.cwd.clone())).env_clear().envs(variables);
    command.env(ORDER_VARIABLE, serde_json::to_string(&order).unwrap_or_default());
    if let SavedInput::File(path, offset) = &job.input {
        let path = PathBuf::from(path.clone());
        let mut file = File::open(&path).map_err(RerunError::file(&path))?;
        file.seek(SeekFrom::Start(*offset)).map_err(RerunError::file(path))?;
        command.stdin(file);
    } else if order.is_follower {
        command.stdin(std::process::Stdio::null());
    }
    Ok(command)
}
