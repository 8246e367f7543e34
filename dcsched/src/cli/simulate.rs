//! `dcsched simulate`: how long the jobs of a workload would wait, and what preemption would cost.

use super::simulate_export::{self, ExportReplayArgs};
use super::{CliError, state_paths};
use dc_model::exit;
use dc_model::syntax::text::FileText;
use dc_sys::files::escaped;
use dcsched::sim::sacct::looks_like_export;
use dcsched::sim::site::preempt::{PreemptionAssumptions, VictimRecovery, preemption_losses};
use dcsched::sim::site::replay::{ReplayScheduler, ReplayStatistics, start_times};
use dcsched::sim::site::{model, swf};
use dcsched::site_policy::SitePolicy;
use std::fs::File;
use std::io::{BufReader, Cursor, Read, Write};
use std::path::{Path, PathBuf};

const SYNTHETIC_TRACE_PROCESSORS: u32 = 32;
const TRACE_BYTES_MAX: u64 = 256 << 20;
/// So much of a file is read to tell its format.
const FORMAT_PROBE_BYTES: u64 = 4096;
const DEFAULT_PREEMPTION: PreemptionAssumptions = PreemptionAssumptions {
    urgent_percent: 10,
    saving_percent: 100,
    checkpoint_every: 3600,
    checkpoint_time: 60,
};

#[derive(clap::Args, Debug)]
pub struct SimulateArgs {
    /// The output of sacct -P, or a trace in the Standard Workload Format [default: a synthetic month of 200 users]
    #[arg(value_name = "TRACE")]
    trace: Option<PathBuf>,
    /// The seed of the synthetic month
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "trace")]
    seed: u64,
    /// The dc.toml to replay under; for a trace, only its priorities
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    export: ExportReplayArgs,
    /// The share of jobs that preempt the others; 0 leaves preemption out
    #[arg(long, value_name = "PERCENT", default_value_t = DEFAULT_PREEMPTION.urgent_percent, value_parser = clap::value_parser!(u64).range(..=100))]
    urgent: u64,
    /// The share of programs that write checkpoints
    #[arg(long, value_name = "PERCENT", default_value_t = DEFAULT_PREEMPTION.saving_percent, value_parser = clap::value_parser!(u64).range(..=100))]
    saving: u64,
    /// The interval of their periodic checkpoints
    #[arg(long, value_name = "SECONDS", default_value_t = DEFAULT_PREEMPTION.checkpoint_every, value_parser = clap::value_parser!(u64).range(60..=604_800))]
    checkpoint_every: u64,
    /// The time to write a checkpoint, and again to read it
    #[arg(long, value_name = "SECONDS", default_value_t = DEFAULT_PREEMPTION.checkpoint_time, value_parser = clap::value_parser!(u64).range(1..=3600))]
    checkpoint_time: u64,
}

pub fn read_text(input: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = input.take(TRACE_BYTES_MAX + 1).read_to_end(&mut bytes);
    if read.map_err(|error| error.to_string())? as u64 > TRACE_BYTES_MAX {
        return Err(format!("it has more than {TRACE_BYTES_MAX} bytes: replay a part of it"));
    }
    Ok(FileText::decode(&bytes).lossy().into_owned())
}

/// Opens a file, which may be a pipe, and returns whether it is an export of sacct.
fn open_workload(path: &Path) -> std::io::Result<(bool, impl Read + use<>)> {
    let mut file = File::open(path)?;
    let mut head = Vec::new();
    (&mut file).take(FORMAT_PROBE_BYTES).read_to_end(&mut head)?;
    Ok((looks_like_export(&head), Cursor::new(head).chain(file)))
}

pub fn run(args: &SimulateArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let name = args.trace.as_deref().unwrap_or("the synthetic month".as_ref());
    let failed = |why: String| CliError::message(format!("{}: {why}", escaped(name)));
    let SimulateArgs {
        urgent: urgent_percent,
        saving: saving_percent,
        checkpoint_every,
        checkpoint_time,
        ..
    } = *args;
    let assumed = PreemptionAssumptions { urgent_percent, saving_percent, checkpoint_every, checkpoint_time };
    let input =
        args.trace.as_deref().map(open_workload).transpose().map_err(|error| failed(error.to_string()))?;
    let text = match input {
        Some((true, _)) if assumed != DEFAULT_PREEMPTION => {
            Err("--urgent, --saving and the options of checkpoints are not for sacct's export: set preempts in dc.toml".to_owned())
        }
        Some((true, input)) => {
            return simulate_export::run(&args.export, args.config.as_deref(), (name, BufReader::new(input)), out);
        }
        _ if args.export != ExportReplayArgs::default() => {
            Err("--compare, --nodes, --from and --json need the output of sacct -P, with its header".to_owned())
        }
        Some((false, input)) => read_text(input),
        None => Ok(model::synthetic_month(args.seed, SYNTHETIC_TRACE_PROCESSORS)),
    };
    let policy = SitePolicy::from_config(&state_paths::load_config(args.config.as_deref())?).policy;
    let trace = text.and_then(|text| swf::parse(&text)).map_err(failed)?;
    writeln!(
        out,
        "{} jobs on {} processors; {} lines skipped",
        trace.jobs.len(),
        trace.processors,
        trace.skipped
    )?;
    writeln!(out, "SCHEDULER           MEAN WAIT/s  LONGEST WAIT/s  BOUNDED SLOWDOWN")?;
    for (name, scheduler) in
        [("FCFS", ReplayScheduler::Fcfs), ("EASY", ReplayScheduler::Easy), ("dc", ReplayScheduler::Dc)]
    {
        let it =
            ReplayStatistics::from_starts(&trace, &start_times(&trace, scheduler, &policy).map_err(failed)?);
        writeln!(out, "{name:<18}  {:>11.0}  {:>14}  {:>16.1}", it.mean_wait, it.longest_wait, it.slowdown)?;
        out.flush()?;
    }
    if args.urgent == 0 {
        return Ok(exit::OK);
    }
    writeln!(
        out,
        "\n{urgent_percent} % of the jobs preempt; {saving_percent} % of the programs save every {checkpoint_every} s, \
         and take {checkpoint_time} s to save or restore"
    )?;
    writeln!(out, "VICTIMS                       PREEMPTIONS  CORE-HOURS LOST  URGENT MEAN WAIT/s")?;
    for (name, victims) in [
        ("killed, from the start", VictimRecovery::FromStart),
        ("killed, from last checkpoint", VictimRecovery::FromLastCheckpoint),
        ("dc: asked to save", VictimRecovery::AskedToSave),
    ] {
        let it = preemption_losses(&trace, victims, assumed, &policy).map_err(failed)?;
        writeln!(
            out,
            "{name:<28}  {:>11}  {:>15.1}  {:>18.0}",
            it.preemptions, it.core_hours, it.urgent_wait
        )?;
        out.flush()?;
    }
    Ok(exit::OK)
}
