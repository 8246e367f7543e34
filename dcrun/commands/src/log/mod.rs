//! `dclog`: prints or follows the output of a job, an array's task or a step.

mod find;

use super::{CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, SchedulerArgs, missing_job_is_failure};
use clap::Parser;
use dc_client::log::{JobLog, LogEvent, LogFile, OutputStream, StreamTarget};
use dc_model::exit;
use dc_sys::files::escaped;
use dcrun_run::naming::{NamedJob, NumberedJob, Purpose};
use find::{open_log, to_cli_error};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::stat::{FileStat, fstat, stat};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

const WENT_TO_DCRUN: &str =
    "the job's output went to its dcrun's terminal or pipe, and is not kept; dcrun -o FILE keeps it";

/// While following, a file or node that cannot be read for this long is mentioned.
const PROBLEM_PATIENCE: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "Examples:
  dclog 12          # what job 12 has printed so far
  dclog -f 12       # wait for it, and print until it ends
  dclog 12_3        # one task of an array
  dclog 12.0        # the first srun of a script

See dclog(1).";

#[derive(Parser, Debug)]
#[command(
    name = "dclog",
    version,
    about = "Prints or follows the output of a job",
    after_help = EXAMPLES
)]
pub(crate) struct DclogCli {
    /// A job's number, name or directory, or last; a task of an array, as 7_3; a step, as 7.0
    #[arg(value_name = "JOB")]
    job: OsString,
    /// Wait for the job to start, and print its output until it ends
    #[arg(short, long)]
    follow: bool,
    /// No line with the file's name, where the job has several files
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    sched: SchedulerArgs,
}

fn failure(text: impl Into<String>) -> CliError {
    CliError::WithStatus(EXIT_PARTIAL_FAILURE, text.into())
}

/// Whether dclog would read what it prints, without end.
fn is_own_output(file: &LogFile) -> bool {
    let id = |it: FileStat| (it.st_dev, it.st_ino);
    let own = [fstat(std::io::stdout()), fstat(std::io::stderr())].map(|it| it.map(id));
    stat(&file.path).is_ok_and(|it| own.contains(&Ok(id(it))))
}

/// Fails as a write would if standard output is a pipe whose reader has gone.
fn check_reader_exists() -> std::io::Result<()> {
    let stdout = std::io::stdout();
    let mut fds = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
    let _ = poll(&mut fds, 0u8);
    let is_broken = fds[0].revents().is_some_and(|it| it.contains(PollFlags::POLLERR));
    if is_broken { Err(std::io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
}

/// What was printed last on one of dclog's own streams.
#[derive(Default)]
struct StreamState {
    file: Option<Arc<LogFile>>,
    is_within_line: bool,
}

/// Prints a job's standard output and standard error on dclog's own.
struct LogPrinter<'a, 'b> {
    printer: &'a mut CommandPrinter<'b>,
    names_files: bool,
    streams: [StreamState; 2],
    /// Why output is missing, as far as that is known before the end.
    missing: Vec<String>,
}

impl LogPrinter<'_, '_> {
    fn print_text(
        &mut self,
        stream: OutputStream,
        file: Option<Arc<LogFile>>,
        bytes: &[u8],
        has_several_files: bool,
    ) -> Result<(), CliError> {
        let state = &mut self.streams[stream as usize];
        let mut header = String::new();
        if let Some(new) = file.as_ref().filter(|_| file != state.file) {
            if is_own_output(new) {
                let name = escaped(&new.path);
                return Err(failure(format!("{name} is also dclog's own output: redirect dclog elsewhere")));
            }
            if state.is_within_line && self.names_files {
                header.push('\n');
            }
            if self.names_files && (has_several_files || new.node.is_some()) {
                let node = new.node.as_ref().map(|node| format!("{}:", escaped(node))).unwrap_or_default();
                let row = new.row.as_ref().map(|row| format!(" ({})", escaped(row))).unwrap_or_default();
                header += &format!("==> {node}{}{row} <==\n", escaped(&new.path));
            }
        }
        *state = StreamState { file, is_within_line: !bytes.ends_with(b"\n") };
        let write = |to: &mut dyn Write| to.write_all(header.as_bytes()).and_then(|()| to.write_all(bytes));
        Ok(match stream {
            OutputStream::Stdout => write(self.printer.out),
            OutputStream::Stderr => self.printer.out.flush().and_then(|()| write(&mut std::io::stderr())),
        }?)
    }

    /// Prints the output that exists, or with `follows` all until the job's end.
    fn print_log(&mut self, log: &mut JobLog, follows: bool) -> Result<(), CliError> {
        // Since when each problem has lasted; `None` once it was mentioned.
        let mut problems: BTreeMap<String, Option<Instant>> = BTreeMap::new();
        loop {
            log.begin_round().map_err(to_cli_error)?;
            let has_several =
                [OutputStream::Stdout, OutputStream::Stderr].map(|it| log.has_several_files(it));
            for event in std::iter::from_fn(|| log.read()).flatten() {
                match event {
                    LogEvent::Text { stream, file, bytes, .. } => {
                        self.print_text(stream, file, &bytes, has_several[stream as usize])?
                    }
                    LogEvent::Notice(text) => self.printer.print_error(&text)?,
                    LogEvent::Missing(text) if self.missing.contains(&text) => {}
                    LogEvent::Missing(text) => self.missing.push(text),
                }
            }
            self.printer.out.flush()?;
            if log.is_complete() || !follows {
                self.missing.extend(log.problems());
                return Ok(());
            }
            let lasting = |why: String| (problems.remove(&why).unwrap_or(Some(Instant::now())), why);
            problems = log.problems().into_iter().map(lasting).map(|(since, why)| (why, since)).collect();
            for (why, since) in &mut problems {
                if since.take_if(|since| since.elapsed() >= PROBLEM_PATIENCE).is_some() {
                    self.printer.print_error(&format!("{why}; still trying"))?;
                }
            }
            log.wait();
            check_reader_exists()?;
        }
    }
}

/// Says why no output of the job can be had, or none of one stream.
fn unavailable_output(log: &JobLog) -> Option<&'static str> {
    let names = log.names();
    match (&names.stdout, &names.stderr) {
        (StreamTarget::Nowhere, StreamTarget::Nowhere) => {
            Some("the job's output is discarded: its -o is /dev/null or another device")
        }
        (StreamTarget::Results, _) => {
            Some("the job's standard output is its result, which only its dcrun gets")
        }
        _ if !log.is_on_one_machine() => None,
        (StreamTarget::Dcrun, StreamTarget::File(_)) => {
            Some("the job's standard output went to its dcrun's terminal or pipe, and is not kept")
        }
        (StreamTarget::File(_), StreamTarget::Dcrun) => {
            Some("the job's standard error went to its dcrun's terminal or pipe, and is not kept")
        }
        _ if names.goes_to_dcrun() => Some(WENT_TO_DCRUN),
        _ => None,
    }
}

/// Runs `dclog` and returns its exit status.
///
/// # Errors
/// Fails if the job is not found, or has no output to print.
pub(crate) fn run(cli: DclogCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let named = cli
        .sched
        .resolver_of_configured()
        .resolve(&cli.job, Purpose::Show)
        .map_err(missing_job_is_failure)?;
    let mut log = open_log(&named, &cli.sched, cli.follow)?;
    let unavailable = unavailable_output(&log);
    let is_held_by_nodes = log.names().goes_to_dcrun() && !log.is_on_one_machine();
    if let Some(why) = unavailable.filter(|_| !log.names().has_files() && !is_held_by_nodes) {
        return Err(failure(why));
    }
    let missing = unavailable.into_iter().map(str::to_owned).collect();
    let mut out = LogPrinter { printer, names_files: !cli.quiet, streams: Default::default(), missing };
    out.print_log(&mut log, cli.follow)?;
    if !log.has_started() {
        let job = escaped(&cli.job);
        return Err(failure(match log.is_complete() {
            true => format!("job {job} has ended without starting, and has no output; dcacct says why"),
            false => format!("job {job} has not started; dclog -f waits for it"),
        }));
    }
    if let NamedJob::Numbered(NumberedJob { job: script, step: Some(_) }) = &named
        && is_held_by_nodes
        && !out.missing.is_empty()
    {
        out.missing
            .push(format!("unless srun's output was redirected, it is among the script's: dclog {script}"));
    }
    out.missing.iter().try_for_each(|why| out.printer.print_error(why))?;
    Ok(if out.missing.is_empty() { exit::OK } else { EXIT_PARTIAL_FAILURE })
}
