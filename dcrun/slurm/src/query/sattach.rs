//! `sattach`: follows the output of a running step beside its srun, or prints where its tasks are.

use super::ids::{SlurmJobIdFilter, SlurmJobSpec};
use super::job::{self, SlurmStepRow};
use super::squeue::first_run;
use super::values::format_host_list;
use super::{SlurmQueryArgs, failed_call_message, report_outage};
use clap::Parser;
use dc_cli::CliError;
use dc_client::SchedulerConnection;
use dc_client::log::{JobLog, LogEvent, OutputStream};
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::exit;
use dcrun_commands::CommandPrinter;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

const STEP_INFO_FAILURE: &str = "Could not get job step info";

#[derive(Parser, Debug)]
#[command(name = "sattach", about = "Follows the output of a running step, as Slurm's sattach does")]
#[command(after_help = "See dc-sbcast(1).")]
pub(crate) struct SattachCli {
    /// A step, such as 12.0 or 12_3.0
    #[arg(value_name = "STEP")]
    step: String,
    /// Only the standard error of this task
    #[arg(long, value_name = "TASK")]
    error_filter: Option<u32>,
    #[arg(long, hide = true)]
    input_filter: Option<u32>,
    /// Put the task's number before each line
    #[arg(short, long)]
    label: bool,
    /// Print the step's nodes and their tasks instead
    #[arg(long)]
    layout: bool,
    /// Only the standard output of this task
    #[arg(long, value_name = "TASK")]
    output_filter: Option<u32>,
    #[arg(long, hide = true)]
    pty: bool,
    /// No message about output that is missing
    #[arg(short = 'Q', long)]
    quiet: bool,
    /// Print the step's nodes first
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Print the usage
    #[arg(short = 'h', short_alias = 'u', action = clap::ArgAction::Help)]
    short_help: Option<bool>,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

pub(crate) fn run(cli: SattachCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let ended = cli.attach(printer);
    report_outage(ended, printer, failed_call_message(&format!("sattach: error: {STEP_INFO_FAILURE}")))
}

impl SattachCli {
    fn attach(&self, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        if self.pty || self.input_filter.is_some() {
            return Err(CliError::message(
                "--pty and --input-filter are not supported by dc: only srun sends input to a step",
            ));
        }
        match SlurmJobSpec::parse(&self.step).and_then(|spec| spec.step).as_deref() {
            None => return Err(CliError::message("Failed to parse stepid from command line options")),
            Some("batch") => {
                return Err(CliError::message("a script is no step: dclog -f follows its output"));
            }
            Some(_) => {}
        }
        let (mut connection, _) = self.common.connect()?;
        let step = self.find_step(&mut connection)?;
        if self.layout {
            return print_layout(&mut connection, &step, printer).map(|()| 0);
        }
        let tasks = step.detail.ranks;
        if let Some(task) =
            self.output_filter.into_iter().chain(self.error_filter).find(|task| *task >= tasks)
        {
            return Err(CliError::message(format!(
                "the step has no task {task}: its last is {}",
                tasks.saturating_sub(1)
            )));
        }
        if self.verbose > 0 {
            printer.print_error(&describe_size(&step))?;
        }
        let target = self.common.sched.scheduler_target()?;
        let mut log = JobLog::of_cluster_job(&target, connection, JobRef::Id(step.detail.id), None)?;
        let tells_tasks_apart = self.label || self.output_filter.is_some() || self.error_filter.is_some();
        if tells_tasks_apart && log.names().has_files() {
            printer.print_error("Warning: without effect on output in files: --label and the filters")?;
        }
        self.follow(&mut log, step.detail.ranks, printer)?;
        step_status(&mut self.common.connect()?.0, &step)
    }

    fn find_step(&self, connection: &mut SchedulerConnection) -> Result<SlurmStepRow, CliError> {
        let invalid = || CliError::message(format!("{STEP_INFO_FAILURE}: Invalid job id specified"));
        let ids = SlurmJobIdFilter::parse([&self.step]).map_err(|_| invalid())?;
        let mut ids = ids.resolved(connection)?;
        ids.narrow_steps_of_arrays(connection)?;
        let mut steps = job::fetch_job_steps(connection, ids.job_ids())?;
        steps.retain(|step| ids.accepts_step(step.job, step.task, &step.label));
        if steps.len() > 1 {
            return Err(CliError::message("name the step of one task of the array, as in 12_3.0"));
        }
        steps.pop().ok_or_else(invalid)
    }

    fn follow(&self, log: &mut JobLog, tasks: u32, printer: &mut CommandPrinter<'_>) -> Result<(), CliError> {
        let mut labels = LineLabels::new(tasks);
        let mut notices = BTreeSet::new();
        loop {
            log.begin_round()?;
            let mut new_notices = Vec::new();
            for event in std::iter::from_fn(|| log.read()).flatten() {
                match event {
                    LogEvent::Text { stream, rank: Some(rank), bytes, .. } => {
                        if self.shows(stream, rank.0) {
                            let bytes = if self.label { labels.apply(stream, rank.0, &bytes) } else { bytes };
                            write_to_stream(stream, &bytes, printer)?;
                        }
                    }
                    LogEvent::Text { stream, bytes, .. } => write_to_stream(stream, &bytes, printer)?,
                    LogEvent::Notice(text) | LogEvent::Missing(text) => new_notices.push(text),
                }
            }
            printer.out.flush()?;
            let is_complete = log.is_complete();
            if is_complete {
                for stream in [OutputStream::Stdout, OutputStream::Stderr] {
                    write_to_stream(stream, labels.finish_line(stream), printer)?;
                }
                new_notices.extend(log.problems());
            }
            for text in new_notices {
                if !self.quiet && notices.insert(text.clone()) {
                    printer.print_error(&text)?;
                }
            }
            if is_complete {
                return Ok(());
            }
            log.wait();
        }
    }

    fn shows(&self, stream: OutputStream, task: u32) -> bool {
        let filter = match stream {
            OutputStream::Stdout => self.output_filter,
            OutputStream::Stderr => self.error_filter,
        };
        filter.is_none() || filter == Some(task)
    }
}

fn write_to_stream(
    stream: OutputStream,
    bytes: &[u8],
    printer: &mut CommandPrinter<'_>,
) -> std::io::Result<()> {
    match stream {
        OutputStream::Stdout => printer.out.write_all(bytes),
        OutputStream::Stderr => printer.out.flush().and_then(|()| std::io::stderr().write_all(bytes)),
    }
}

/// Puts a task's number before each of its lines, which may come in pieces.
struct LineLabels {
    width: usize,
    /// For each stream, the task whose line is unfinished.
    unfinished: [Option<u32>; 2],
}

impl LineLabels {
    fn new(tasks: u32) -> Self {
        Self { width: tasks.saturating_sub(1).to_string().len(), unfinished: [None; 2] }
    }

    fn apply(&mut self, stream: OutputStream, task: u32, piece: &[u8]) -> Vec<u8> {
        let mut labelled = Vec::new();
        for line in piece.split_inclusive(|byte| *byte == b'\n') {
            if self.unfinished[stream as usize] != Some(task) {
                labelled.extend(self.finish_line(stream));
                labelled.extend(format!("{task:>0$}: ", self.width).bytes());
            }
            labelled.extend(line);
            self.unfinished[stream as usize] = if line.ends_with(b"\n") { None } else { Some(task) };
        }
        labelled
    }

    fn finish_line(&mut self, stream: OutputStream) -> &'static [u8] {
        match self.unfinished[stream as usize].take() {
            Some(_) => b"\n",
            None => b"",
        }
    }
}

fn step_status(connection: &mut SchedulerConnection, step: &SlurmStepRow) -> Result<u8, CliError> {
    let id = step.detail.id;
    let selection = JobDetailFilter {
        ids: vec![id],
        include_ended: true,
        include_steps: true,
        ..JobDetailFilter::default()
    };
    let details = connection.job_details(selection)?;
    match details.iter().find(|job| job.id == id).and_then(|job| job.runs.first()) {
        Some(run) if run.status != exit::DC_ERROR => Ok(run.status),
        _ => Ok(super::SLURM_EXIT_ERROR),
    }
}

fn describe_size(step: &SlurmStepRow) -> String {
    let nodes = first_run(step).nodes;
    let list = format_host_list(nodes.iter().map(String::as_str));
    format!("{} tasks, {} nodes ({list})", step.detail.ranks, nodes.len())
}

fn print_layout(
    connection: &mut SchedulerConnection,
    step: &SlurmStepRow,
    printer: &mut CommandPrinter<'_>,
) -> Result<(), CliError> {
    let mut tasks_by_node = BTreeMap::<String, Vec<u32>>::new();
    for row in connection.list_subtasks(JobRef::Id(step.detail.id))? {
        if !row.node.is_empty() {
            tasks_by_node.entry(row.node).or_default().push(row.subtask.0);
        }
    }
    let mut nodes = Vec::from_iter(tasks_by_node);
    nodes.sort_by_key(|(_, tasks)| tasks[0]);
    printer.print_raw(&format!("Job step layout:\n\t{}\n\n", describe_size(step)))?;
    for (index, (name, tasks)) in nodes.iter().enumerate() {
        let list: String = tasks.iter().map(|task| format!("{task} ")).collect();
        printer.print_raw(&format!("\tNode {index} ({name}), {} task(s): {list}\n", tasks.len()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_in_pieces_has_one_label() {
        let mut labels = LineLabels::new(11);
        assert_eq!(labels.apply(OutputStream::Stdout, 3, b"a\nb"), b" 3: a\n 3: b");
        assert_eq!(labels.apply(OutputStream::Stderr, 3, b"e\n"), b" 3: e\n");
        assert_eq!(labels.apply(OutputStream::Stdout, 3, b"c\nd\n"), b"c\n 3: d\n");
    }
}
