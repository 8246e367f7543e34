//! The programs of an mpiexec's command line, each with its own ranks, variables and directory.

use super::options::{GivenOption, JobWideOptions, ProgramOptions, Variable};
use super::{has_own_work, invalid};
use crate::cli::DcrunArgs;
use crate::error::DcrunError;
use crate::kernel;
use crate::launcher_options::{LauncherOptionError, translate_options_with};
use crate::prepare::JobSetupError;
use crate::process_env::ProcessEnv;
use crate::scheduler::pbs::without_pbs_threads;
use dc_starter::launch::DIRECTORY_VAR_PREFIX;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const PROGRAM_OPTIONS: [&str; 9] = ["n", "np", "c", "x", "env", "H", "host", "wdir", "wd"];

#[derive(Debug)]
pub(crate) struct Program {
    /// The options that dcrun has too.
    dcrun_options: Vec<OsString>,
    /// The program and its arguments.
    kernel: Vec<OsString>,
    variables: Vec<Variable>,
    directory: Option<PathBuf>,
    /// Comma-separated hosts, one entry for each time that the option is given.
    pub hosts: Vec<String>,
    pub has_ntasks: bool,
    /// `-c`, where it is Open MPI's.
    ranks: Option<String>,
    /// `-c`, where it is dc's.
    cores: Option<String>,
}

impl Program {
    pub(crate) fn has_count(&self) -> bool {
        self.has_ntasks || self.ranks.is_some()
    }
}

/// Splits a command line at each `:`. The returned `DcrunArgs` are those of the first program.
pub(crate) fn parse_programs(
    args: Vec<OsString>,
) -> Result<(DcrunArgs, JobWideOptions, Vec<Program>), DcrunError> {
    let mut job = JobWideOptions::default();
    let (cli, first, mut rest) = parse_program(args, &mut job, true)?;
    let mut programs = vec![first];
    while let Some(args) = rest {
        let (_, program, after) = parse_program(args, &mut job, false)?;
        programs.push(program);
        rest = after;
    }
    Ok((cli, job, programs))
}

/// Whether two words are `:` and an option for a program. After `--` a `:` may be an argument, as in `cut -d : -f 1`.
fn starts_program(pair: &[OsString]) -> bool {
    let name = pair[1].to_str().filter(|word| word.starts_with('-')).map(|word| word.trim_start_matches('-'));
    pair[0] == ":" && name.is_some_and(|name| PROGRAM_OPTIONS.contains(&name))
}

/// Parses the words after `args[0]` up to the next `:`. Also returns the words from there on.
fn parse_program(
    args: Vec<OsString>,
    job: &mut JobWideOptions,
    is_first: bool,
) -> Result<(DcrunArgs, Program, Option<Vec<OsString>>), DcrunError> {
    let mut own = ProgramOptions::default();
    let command = <DcrunArgs as clap::CommandFactory>::command();
    let mut args = translate_options_with(&command, args, |text, rest| {
        let option = &mut GivenOption::new(text, rest);
        Ok(own.take(option)? || job.take(option, is_first)?)
    })?;
    args.splice(1..1, own.ntasks.iter().map(|count| format!("--ntasks={count}").into()));
    let mut cli = DcrunArgs::parse_args(command, args.clone())?;
    let mut kernel = args.split_off(args.len() - cli.kernel.len());
    let has_programs =
        (!cli.after_dashes || kernel.windows(2).any(starts_program)) && cli.mpi.as_deref() != Some("none");
    if has_programs && std::mem::take(&mut cli.after_dashes) {
        args.pop();
    }
    let rest = kernel.iter().position(|word| has_programs && word == ":").map(|at| kernel.split_off(at));
    let ProgramOptions { variables, directory, hosts, c_value, .. } = own;
    let has_ntasks = cli.ntasks.is_some();
    let is_cores = has_ntasks || has_own_work(&cli) || c_value.as_deref() == Some("auto");
    let (ranks, cores) = if is_cores { (None, c_value) } else { (c_value, None) };
    if cores.is_some() && cli.cores.is_some() {
        return Err(invalid("-c", "beside -n it is the same as --cores: give one of them").into());
    }
    let dcrun_options = args.split_off(1);
    let program = Program { dcrun_options, kernel, variables, directory, hosts, has_ntasks, ranks, cores };
    cli.cores = cli.cores.or(program.cores.clone());
    if cli.cores.is_some() && job.map_by.cores.is_some() {
        return Err(
            invalid("--map-by", "PE gives ranks their cores, and so does -c: leave out one of them").into()
        );
    }
    Ok((cli, program, rest))
}

/// Whether `OMP_NUM_THREADS` gives the ranks of any program more threads than they have cores.
pub(crate) fn has_more_threads_than_cores(
    cli: &DcrunArgs,
    job: &JobWideOptions,
    programs: &[Program],
    at: &ProcessEnv,
) -> bool {
    let inherited = without_pbs_threads(at.clone()).vars;
    let has_more = |program: &Program| {
        let mut variables = inherited.iter().chain(&job.variables).chain(&program.variables);
        let (_, threads) = variables.rfind(|(name, _)| name == "OMP_NUM_THREADS")?;
        let threads: u32 = threads.to_str()?.split(',').next()?.trim().parse().ok()?;
        let cores = match program.cores.as_ref().or(cli.cores.as_ref()) {
            Some(given) => given.parse().ok()?,
            None => 1,
        };
        Some(threads > cores)
    };
    programs.iter().any(|program| has_more(program) == Some(true))
}

/// Gives the job the variables and the directory that all programs have in common, and returns the others.
pub(crate) fn set_environments(
    cli: &mut DcrunArgs,
    job: &JobWideOptions,
    programs: &mut [Program],
    at: &mut ProcessEnv,
) -> Result<Vec<Vec<Vec<u8>>>, DcrunError> {
    for program in programs.iter_mut() {
        for variable in std::mem::take(&mut program.variables) {
            set_variable(&mut program.variables, variable);
        }
    }
    let is_common =
        |variable: &&Variable| programs.iter().all(|program| program.variables.contains(variable));
    let common: Vec<Variable> = programs[0].variables.iter().filter(is_common).cloned().collect();
    job.variables.iter().chain(&common).for_each(|variable| set_variable(&mut at.vars, variable.clone()));
    for (name, directory) in [("PATH", "bin"), ("LD_LIBRARY_PATH", "lib")] {
        let Some(prefix) = &job.prefix else { break };
        let mut list = at.cwd.join(prefix).join(directory).into_os_string();
        list.extend(
            at.var(name).filter(|rest| !rest.is_empty()).into_iter().flat_map(|rest| [":".as_ref(), rest]),
        );
        set_variable(&mut at.vars, (name.into(), list));
    }
    let base = match &cli.chdir {
        Some(directory) => at.cwd.join(directory),
        None => at.cwd.clone(),
    };
    for directory in programs.iter_mut().filter_map(|program| program.directory.as_mut()) {
        let path = base.join(&directory);
        let checked = std::fs::read_dir(&path).and_then(|_| path.canonicalize());
        *directory = checked.map_err(|source| JobSetupError::Directory { path, source })?;
    }
    let has_one_directory = programs.iter().all(|program| program.directory == programs[0].directory);
    if has_one_directory && programs[0].directory.is_some() {
        cli.chdir.clone_from(&programs[0].directory);
    }
    let own_variables = |program: &Program| {
        let own = program.variables.iter().filter(|variable| !common.contains(variable));
        let own = own.map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat());
        let directory = program.directory.iter().filter(|_| !has_one_directory).flat_map(|directory| {
            [DIRECTORY_VAR_PREFIX, "PWD="]
                .map(|name| [name.as_bytes(), directory.as_os_str().as_bytes()].concat())
        });
        own.chain(directory).collect()
    };
    Ok(programs.iter().map(own_variables).collect())
}

fn set_variable(variables: &mut Vec<Variable>, variable: Variable) {
    variables.retain(|(name, _)| *name != variable.0);
    variables.push(variable);
}

/// Writes the programs with their ranks and cores as dcrun takes them.
pub(crate) fn set_kernel_and_counts(
    cli: &mut DcrunArgs,
    job: &JobWideOptions,
    programs: &[Program],
    at: &ProcessEnv,
) -> Result<(), LauncherOptionError> {
    let cores = job.map_by.cores.map(|cores| cores.to_string());
    cli.ntasks = cli.ntasks.take().or(programs[0].ranks.clone());
    cli.cores = cli.cores.take().or(cores.clone());
    cli.kernel.clear();
    for (number, program) in programs.iter().enumerate() {
        if number > 0 {
            cli.kernel.push(":".into());
            cli.kernel.extend(program.ranks.iter().map(|ranks| format!("--ntasks={ranks}").into()));
            cli.kernel
                .extend(program.cores.iter().chain(&cores).map(|cores| format!("--cores={cores}").into()));
            cli.kernel.extend(program.dcrun_options.iter().cloned());
        }
        let Some((name, arguments)) = program.kernel.split_first() else {
            return if programs.len() == 1 {
                Ok(())
            } else {
                Err(invalid(":", "it needs a program on each side"))
            };
        };
        cli.kernel
            .push(find_in_directory(name, program.directory.as_deref(), at).unwrap_or_else(|| name.clone()));
        cli.kernel.extend(arguments.iter().cloned());
    }
    Ok(())
}

/// Finds a program where mpirun does and dcrun does not: in the ranks' directory, unless a bare name is on PATH.
fn find_in_directory(name: &OsString, directory: Option<&Path>, at: &ProcessEnv) -> Option<OsString> {
    let file: PathBuf = directory.unwrap_or(&at.cwd).join(name).components().collect();
    let is_wanted = match name.as_bytes().contains(&b'/') {
        true => directory.is_some() && file.is_file(),
        false => file.is_file() && kernel::find_executable(name, at.var("PATH"), &at.cwd).is_err(),
    };
    if is_wanted { Some(file.into()) } else { None }
}
