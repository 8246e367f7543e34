//! `dcsched simulate`: how long the jobs of a workload would wait, and what preemption would cost.

use super::{CliError, state_paths};
use dc_model::exit;
use dc_sys::files::escaped;
use dcsched::sim::site::preempt::{PreemptionAssumptions, VictimRecovery, preemption_losses};
use dcsched::sim::site::replay::{ReplayScheduler, ReplayStatistics, start_times};
use dcsched::sim::site::{model, swf};
use dcsched::site_policy::SitePolicy;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

const SYNTHETIC_TRACE_PROCESSORS: u32 = 32;
const TRACE_BYTES_MAX: u64 = 256 << 20;

#[derive(clap::Args, Debug)]
pub struct SimulateArgs {
    /// A trace in the Standard Workload Format [default: a synthetic month of 200 users]
    #[arg(value_name = "TRACE")]
    trace: Option<PathBuf>,
    /// The seed of the synthetic month
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "trace")]
    seed: u64,
    /// The dc.toml whose priorities are used
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The share of jobs that preempt the others; 0 leaves preemption out
    #[arg(long, value_name = "PERCENT", default_value_t = 10, value_parser = clap::value_parser!(u64).range(..=100))]
    urgent: u64,
    /// The share of programs that write checkpoints
    #[arg(long, value_name = "PERCENT", default_value_t = 100, value_parser = clap::value_parser!(u64).range(..=100))]
    saving: u64,
    /// The interval of their periodic checkpoints
    #[arg(long, value_name = "SECONDS", default_value_t = 3600, value_parser = clap::value_parser!(u64).range(60..=604_800))]
    checkpoint_every: u64,
    /// The time to write a checkpoint, and again to read it
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3600))]
    checkpoint_time: u64,
}

fn read_trace_file(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(TRACE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? as u64 > TRACE_BYTES_MAX {
        return Err(format!("a trace has at most {TRACE_BYTES_MAX} bytes: replay a part of it"));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub fn run(args: &SimulateArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let policy = SitePolicy::from_config(&state_paths::load_config(args.config.as_deref())?).policy;
    let name = args.trace.as_deref().unwrap_or("the synthetic month".as_ref());
    let failed = |why| CliError::message(format!("{}: {why}", escaped(name)));
    let text = args
        .trace
        .as_deref()
        .map_or_else(|| Ok(model::synthetic_month(args.seed, SYNTHETIC_TRACE_PROCESSORS)), read_trace_file);
    let trace = text.and_then(|text| swf::parse(&text)).map_err(failed)?;
    writeln!(
        out,
        "{} jobs on {} processors; {} lines skipped",
        trace.jobs.len(),
        trace.processors,
        trace.skipped
    )?;
    writeln!(out, "SCHEDULER           MEAN WAIT/s  LONGEST WAIT/s  BOUNDED SLOWDOWN")?;
    for (name, scheduler) in [
        ("FCFS", ReplayScheduler::Fcfs),
        ("EASY", ReplayScheduler::Easy),
        ("dc, by time limits", ReplayScheduler::DcByLimits),
        ("dc", ReplayScheduler::Dc),
    ] {
        let it =
            ReplayStatistics::from_starts(&trace, &start_times(&trace, scheduler, &policy).map_err(failed)?);
        writeln!(out, "{name:<18}  {:>11.0}  {:>14}  {:>16.1}", it.mean_wait, it.longest_wait, it.slowdown)?;
        out.flush()?;
    }
    if args.urgent == 0 {
        return Ok(exit::OK);
    }
    let SimulateArgs {
        urgent: urgent_percent,
        saving: saving_percent,
        checkpoint_every,
        checkpoint_time,
        ..
    } = *args;
    let assumed = PreemptionAssumptions { urgent_percent, saving_percent, checkpoint_every, checkpoint_time };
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
