//! `sbcast`: copies a file to each node of a job. The file is the standard input of a step with one task on each node.

use super::SLURM_VERSION;
use super::command_line;
use super::given_options::without_effect_warning;
use super::query::ids::{SlurmJobSpec, single_task_index};
use super::sbatch::slurm_error;
use super::srun::options::is_option_variable;
use clap::Parser;
use dc_cli::{CliError, print_error_line};
use dc_client::SchedulerConnection;
use dc_model::cluster::query::detail::{JobDetailFilter, SUSPENDED_CAUSE};
use dc_model::job::CONTAINER_VARIABLE;
use dc_sys::files::escaped;
use dcrun_commands::SchedulerArgs;
use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

const COMMAND_NAME: &str = "sbcast";
const STEP_OPTIONS: [&str; 6] =
    ["--job-name=sbcast", "--quiet", "--overlap", "--ntasks-per-node=1", "--mpi=none", "--cpu-bind=none"];
/// The variables besides those of srun's options that would change where or how the step runs.
const HIDDEN_VARIABLES: [&str; 3] = ["SLURM_HOSTFILE", CONTAINER_VARIABLE, super::x11::X11_VARIABLE];

/// What each task runs. The file gets its name only when it is whole. As in Slurm, the status for a file that exists is
/// EEXIST.
const RECEIVE_SCRIPT: &str = r#"
PATH=/usr/bin:/bin:$PATH
file=$1 bytes=$2 mode=$3 replaces=$4 modified=$5 accessed=$6 part=
fail() { echo "error: $SLURMD_NODENAME: $file: $2" >&2; exit "$1"; }
try() { said=$("$@" 2>&1) || fail 1 "${said##*: }"; }
receive() { cat >"$part"; }
if [ -e "$file" ] || [ -L "$file" ]; then
    [ "$replaces" = true ] || fail 17 "File exists"
    [ -f "$file" ] || fail 1 "Not a regular file"
    [ ! -k "${file%/*}/" ] || [ "$(stat -c %u "$file")" = "$(id -u)" ] || fail 1 "It belongs to another user"
    if [ -L "$file" ]; then
        try readlink -f "$file"
        # Unlike readlink, this test obeys the kernel's protection against the links of other users.
        [ "$file" -ef "$said" ] || fail 1 "Cannot follow the link"
        file=$said
    fi
fi
trap 'rm -f "$part"' EXIT
trap 'exit 1' HUP INT TERM
try mktemp "${file%/*}/.sbcast.XXXXXX"
part=$said
try receive
[ "$(wc -c <"$part")" -eq "$bytes" ] || fail 1 "The copy has another size than the source"
[ ! -f "$file" ] || try chgrp "$(stat -c %g "$file")" "$part"
try chmod "$mode" "$part"
if [ -n "$modified" ]; then
    try touch -m -d "@$modified" "$part"
    try touch -a -d "@$accessed" "$part"
fi
if [ "$replaces" = true ]; then
    try mv -f "$part" "$file"
else
    mv -n "$part" "$file" 2>/dev/null
    [ ! -e "$part" ] || fail 17 "File exists"
fi
"#;

#[derive(Parser, Debug)]
#[command(
    name = COMMAND_NAME,
    about = "Copies a file to each node of a job, as Slurm's sbcast does",
    display_name = "slurm",
    version = SLURM_VERSION.trim_start_matches("slurm "),
    after_help = "See dc-sbcast(1).",
    infer_long_args = true,
    args_override_self = true
)]
pub(crate) struct SbcastCli {
    /// The file on this host
    #[arg(value_name = "SOURCE")]
    source: PathBuf,
    /// Its name on the nodes, or a directory with a / at the end
    #[arg(value_name = "DESTINATION")]
    destination: PathBuf,
    /// Replace a file that exists
    #[arg(short, long)]
    force: bool,
    /// This job of yours [default: the one that sbcast runs in]
    #[arg(short, long, value_name = "JOB")]
    jobid: Option<String>,
    /// Keep the times of modification and access
    #[arg(short, long)]
    preserve: bool,
    /// Say what is copied
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
    #[arg(short = 'C', long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "")]
    compress: Option<String>,
    #[arg(long, hide = true)]
    exclude: Option<String>,
    #[arg(short = 'F', long, hide = true)]
    fanout: Option<String>,
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "yes")]
    send_libs: Option<String>,
    #[arg(short, long, hide = true)]
    size: Option<String>,
    #[arg(short, long, hide = true)]
    timeout: Option<String>,
}

pub(crate) fn main() -> ExitCode {
    if let Err(failed) = command_line::hand_over_to_real_slurm(COMMAND_NAME) {
        return dc_cli::finish_command(COMMAND_NAME, &mut io::stdout(), Err(failed));
    }
    match dc_cli::parse_args::<SbcastCli>(COMMAND_NAME, std::env::args_os()) {
        Ok(mut cli) => {
            cli.force |= std::env::var_os("SBCAST_FORCE").is_some();
            cli.preserve |= std::env::var_os("SBCAST_PRESERVE").is_some();
            dc_cli::finish_command(COMMAND_NAME, &mut io::stdout(), cli.run())
        }
        Err(status) if status == ExitCode::SUCCESS => status,
        Err(_) => ExitCode::FAILURE,
    }
}

impl SbcastCli {
    fn run(&self) -> Result<u8, CliError> {
        self.check_options()?;
        let job = self.jobid.clone().or_else(|| std::env::var("SLURM_JOB_ID").ok()).ok_or_else(|| {
            slurm_error(
                "Need a job id to run this command.  Run from within a Slurm job or use the --jobid option.",
            )
        })?;
        if job.contains('.') {
            return Err(slurm_error("--jobid takes no step in dc: name its job"));
        }
        // srun reports a job or scheduler that is not found.
        if is_suspended(&job).unwrap_or(false) {
            return Err(slurm_error(format!("job {job} is suspended: dc copies only to a job that runs")));
        }
        let unreadable =
            |why: io::Error| slurm_error(format!("Can't open `{}`: {why}", escaped(&self.source)));
        // Opening a named pipe would wait for its writer.
        if !std::fs::metadata(&self.source).map_err(unreadable)?.is_file() {
            return Err(slurm_error(format!("`{}` is not a regular file", escaped(&self.source))));
        }
        let source = File::open(&self.source).map_err(unreadable)?;
        let metadata = source.metadata().map_err(unreadable)?;
        let destination = self.destination_path()?;
        if self.verbose > 0 {
            let text =
                format!("{} bytes to {} on the nodes of job {job}", metadata.len(), escaped(&destination));
            print_error_line(COMMAND_NAME, &text);
        }
        let ran = self.step_command(&job, destination, &metadata).and_then(|step| run_step(step, source));
        ran.map_err(|why| slurm_error(format!("cannot run srun: {why}")))
    }

    fn check_options(&self) -> Result<(), CliError> {
        if matches!(&self.send_libs, Some(given) if !["no", "n"].contains(&given.to_lowercase().as_str())) {
            return Err(slurm_error("--send-libs is not supported by dc: see dc-sbcast(1)"));
        }
        let tuning = [
            ("compress", &self.compress),
            ("exclude", &self.exclude),
            ("fanout", &self.fanout),
            ("size", &self.size),
            ("timeout", &self.timeout),
        ];
        let given = tuning.into_iter().filter(|(_, value)| value.is_some()).map(|(name, _)| name);
        if let Some(text) = without_effect_warning("dc", given) {
            print_error_line(COMMAND_NAME, &format!("Warning: {text}"));
        }
        Ok(())
    }

    fn destination_path(&self) -> Result<PathBuf, CliError> {
        let mut path = std::path::absolute(&self.destination)
            .map_err(|why| slurm_error(format!("{}: {why}", escaped(&self.destination))))?;
        if self.destination.as_os_str().as_bytes().ends_with(b"/") {
            path.push(self.source.file_name().unwrap_or_default());
        }
        Ok(path)
    }

    fn step_command(&self, job: &str, destination: PathBuf, source: &Metadata) -> io::Result<Command> {
        let mut srun = Command::new(std::env::current_exe()?);
        for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
            if is_option_variable(&name) || HIDDEN_VARIABLES.contains(&name.as_str()) {
                srun.env_remove(name);
            }
        }
        srun.arg0("srun").args(STEP_OPTIONS).arg(format!("--jobid={job}"));
        // The nodes may lack the working directory.
        srun.args(["--chdir=/", "/bin/sh", "-c", RECEIVE_SCRIPT, COMMAND_NAME]).arg(destination);
        srun.args([source.len().to_string(), format!("{:o}", source.mode() & 0o777), self.force.to_string()]);
        if self.preserve {
            srun.args([source.mtime().to_string(), source.atime().to_string()]);
        }
        Ok(srun)
    }
}

/// Whether the job or task with this id is suspended, so that a step would wait for it.
fn is_suspended(id: &str) -> Result<bool, CliError> {
    let Some(spec) = SlurmJobSpec::parse(id) else { return Ok(false) };
    let mut connection = SchedulerConnection::connect(&SchedulerArgs::default().scheduler_target()?)?;
    let spec = spec.resolved(&mut connection)?;
    let jobs =
        connection.job_details(JobDetailFilter { ids: vec![spec.job], ..JobDetailFilter::default() })?;
    let mut suspended = jobs.iter().flat_map(|job| &job.runs).filter(|run| run.cause == SUSPENDED_CAUSE);
    let task = single_task_index(spec.tasks.as_ref());
    Ok(suspended
        .any(|run| single_task_index(run.tasks.as_ref()) == task || task.is_none() && run.number == spec.job))
}

/// Runs srun, and prints its messages and those of its tasks as sbcast's own.
fn run_step(mut srun: Command, source: File) -> io::Result<u8> {
    let mut child = srun.stdin(source).stderr(Stdio::piped()).spawn()?;
    if let Some(messages) = child.stderr.take() {
        for line in BufReader::new(messages).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line);
            // A task that fails has said why.
            if !line.contains(": Exited with exit code ") {
                print_error_line(COMMAND_NAME, line.trim_start_matches("srun: "));
            }
        }
    }
    Ok(child.wait()?.code().unwrap_or(1) as u8)
}
