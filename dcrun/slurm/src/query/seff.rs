//! `seff`: compares what a job has used with what it held, in the lines of Slurm's script of that name.

use super::ids::{SlurmJobSpec, single_task_index};
use super::sacct::SCRIPT_KERNEL;
use super::state::{COMPLETING, PENDING, RUNNING, SlurmJobState};
use super::values::look_up_user;
use super::{SLURM_EXIT_ERROR, SlurmQueryArgs, print_unprefixed_error, report_outage};
use clap::Parser;
use dc_cli::CliError;
use dc_client::report::{JobEfficiency, MemoryScope};
use dc_model::cluster::MemoryRequest;
use dc_model::cluster::RunId;
use dc_model::cluster::query::history::JobHistory;
use dc_model::format::format_padded_clock;
use dc_model::{JobEndState, JobId};
use dcrun_commands::CommandPrinter;

const EXIT_NOT_FOUND: u8 = 2;

#[derive(Parser, Debug)]
#[command(name = "seff", about = "Compares what a job has used with what it asked for, as Slurm's seff does")]
pub(crate) struct SeffCli {
    /// A job, or a task such as 12_3
    #[arg(value_name = "JOB")]
    job: String,
    /// Print the usage
    #[arg(short = 'h', action = clap::ArgAction::Help)]
    short_help: Option<bool>,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

pub(crate) fn run(cli: SeffCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let shown = show(&cli, printer);
    report_outage(shown, printer, |_| (cli.common.accounting_outage_message("seff"), SLURM_EXIT_ERROR))
}

fn show(cli: &SeffCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let (mut connection, setup) = cli.common.connect()?;
    let spec = SlurmJobSpec::parse(&cli.job).map(|spec| spec.resolved(&mut connection)).transpose()?;
    let of = spec.and_then(|spec| match single_task_index(spec.tasks.as_ref()) {
        None if spec.tasks.is_some() => None,
        task => Some(RunId { job: JobId(spec.job), task }),
    });
    let history = of.map(|of| connection.job_history(of, false)).transpose()?.flatten();
    let Some((of, history)) = of.zip(history) else {
        return print_unprefixed_error(printer, "Job not found.").map(|_| EXIT_NOT_FOUND);
    };
    report_lines(of, &history, &setup.name).iter().try_for_each(|line| printer.print_line(line)).map(|()| 0)
}

fn format_bytes(bytes: u64) -> String {
    let power = if bytes == 0 { 2 } else { (bytes.ilog2() / 10).max(1) };
    format!("{:.2} {}B", bytes as f64 / (1u64 << (10 * power)) as f64, char::from(b" KMGTPE"[power as usize]))
}

fn percent(part: u64, whole: u64) -> String {
    format!("{:.2}%", if whole == 0 { 0.0 } else { part as f64 * 100.0 / whole as f64 })
}

fn report_lines(of: RunId, history: &JobHistory, cluster: &str) -> Vec<String> {
    let entry = &history.entry;
    let used = JobEfficiency::from_history(history);
    let state = SlurmJobState::from_dc_state(&entry.state, &entry.cause);
    let state = if state == COMPLETING { RUNNING } else { state };
    let cpus = entry.cpu_count().max(1);
    let nodes = entry.nodes.max(1);
    let mut lines = vec![format!("Job ID: {}", entry.job_number())];
    lines.extend(of.task.map(|task| format!("Array Job ID: {}_{task}", of.job)));
    let code = state.format_exit_code(entry.status as u8, entry.signal as u8);
    let code = format!(" (exit code {})", code.split(':').next().unwrap_or_default());
    lines.extend([
        format!("Cluster: {cluster}"),
        format!("User/Group: {}/{}", entry.user, look_up_user(entry.uid as u32).group),
        format!("State: {}{}", state.long_name, if state.has_ended() { &code } else { "" }),
    ]);
    match cpus {
        1 => lines.push("Cores: 1".to_owned()),
        _ => lines.extend([format!("Nodes: {nodes}"), format!("Cores per node: {}", cpus / nodes)]),
    }
    if state == PENDING {
        lines.push("Efficiency not available for jobs in the PENDING state.".to_owned());
        return lines;
    }
    // An array as a whole and a job of dcrun gain and release cores while they run.
    let holds_its_nodes = entry.kernel == SCRIPT_KERNEL && (of.task.is_some() || entry.subtasks <= 1);
    let held_ms =
        if holds_its_nodes { entry.elapsed_ms * cpus } else { used.core_ms * cpus / entry.cores.max(1) };
    let times = if holds_its_nodes { nodes } else { 1 };
    let peak = used.compared_peak_bytes() * times;
    let asked = used.requested_bytes * times;
    let per_cpu = history.request.as_ref().and_then(|it| it.shape.as_ref()).and_then(|it| match it.memory {
        MemoryRequest::PerCpu(bytes) => Some(bytes),
        _ => None,
    });
    let each = match per_cpu {
        Some(bytes) => format!("{}/core", format_bytes(bytes)),
        None if used.memory_scope == MemoryScope::Rank => {
            format!("{}/rank", format_bytes(used.requested_bytes))
        }
        None => format!("{}/node", format_bytes(used.requested_bytes)),
    };
    lines.extend([
        format!("CPU Utilized: {}", format_padded_clock(used.cpu_ms + 500)),
        format!(
            "CPU Efficiency: {} of {} core-walltime",
            percent(used.cpu_ms, held_ms),
            format_padded_clock(held_ms)
        ),
        format!("Job Wall-clock time: {}", format_padded_clock(entry.elapsed_ms)),
        format!(
            "Memory Utilized: {}{}",
            format_bytes(peak),
            if times > 1 { " (estimated maximum)" } else { "" }
        ),
        format!("Memory Efficiency: {} of {} ({each})", percent(peak, asked), format_bytes(asked)),
    ]);
    match JobEndState::ALL.into_iter().find(|it| it.as_str() == entry.state) {
        Some(state) => {
            let advice = used.advice(state);
            if !advice.is_empty() {
                lines.push(format!("Next time ask for: {}", advice.join(", ")));
            }
        }
        None => lines.push("WARNING: Efficiency statistics may be misleading for RUNNING jobs.".to_owned()),
    }
    lines
}
