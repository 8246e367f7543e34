//! dc-bench: dc's figures, each beside a floor or a peer measured in the same run. `make bench` builds and runs it.
//! The kernels it needs are in the same program.

mod balance;
mod clock;
mod coast;
mod daemon;
mod disk;
mod error;
mod figures;
mod floor;
mod job_mix;
mod kernels;
mod large_cluster;
mod machine;
mod notes;
mod random;
mod report;
mod runner;
mod statistics;
mod submitter;
mod table;
mod target;
mod usage;

use clap::{Parser, Subcommand, ValueEnum};
use error::BenchError;
use kernels::print::PrintMode;
use report::FigurePage;
use serde_json::{Map, Value, json};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

/// Measure dc beside a floor and its peers.
#[derive(Parser, Debug)]
#[command(name = "dc-bench", version, args_conflicts_with_subcommands = true)]
struct BenchArgs {
    #[command(subcommand)]
    kernel: Option<BenchKernel>,
    /// Only these figures [default: all]
    #[arg(value_enum, value_name = "FIGURE")]
    only: Vec<BenchFigure>,
    /// Only these parts of the figure failover [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    part: Vec<figures::failover::FailoverBenchPart>,
    /// Fewer repeats, for a first look: not for quoting
    #[arg(long)]
    quick: bool,
    /// Write the figures as one JSON object too
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Replace these benchmarks' rows in the table of a page, such as docs/benchmarks.md
    #[arg(long, value_name = "FILE", conflicts_with_all = ["quick", "part"])]
    write: Option<PathBuf>,
    /// Where jobs keep their files; on a disk [default: beside this program]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Where dcrun is [default: beside this program]
    #[arg(long, value_name = "DIR")]
    bin: Option<PathBuf>,
    /// The 0.25 degree mask
    #[arg(long, value_name = "FILE", default_value = "examples/ocean/sea-mask.pbm")]
    mask: PathBuf,
}

#[derive(Subcommand, Debug)]
enum BenchKernel {
    /// As a kernel: sleep NS nanoseconds for each cell of DC_CELLS, or of CELLS
    Sleep {
        /// Nanoseconds a cell
        ns: u64,
        /// Cells, where dc does not say
        cells: Option<u64>,
    },
    /// As a kernel: count steps, with checkpoints
    Step {
        /// Steps of a subtask
        steps: u64,
        /// Steps between two checkpoints
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        interval: u64,
        /// Directory of the counts
        counts: PathBuf,
    },
    /// As a kernel: note in a named pipe when main began, and wait to be killed
    Note {
        /// The named pipe
        pipe: PathBuf,
    },
    /// As a kernel: print lines as fast as they go, spin, or do nothing
    Print {
        /// What it does
        way: PrintMode,
        /// Seconds, at most
        seconds: u64,
        /// Bytes, at most
        bytes: u64,
    },
    /// As a worker for --frames: answer each item with its bytes
    Answer,
    /// Read and split a mask, and tell how long that took
    Cut {
        /// The mask
        mask: PathBuf,
        /// Blocks
        parts: u32,
    },
    /// Let the scheduler's core decide, and tell how long that took
    Decisions {
        /// Jobs
        jobs: u64,
        /// Subtasks of each
        subtasks: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum BenchFigure {
    /// Launches a second, beside a bare posix_spawn and wait loop
    Launch,
    /// The same with control groups for ranks, beside without
    Enforce,
    /// 100,000 subtasks: time, CPU time and memory of each
    Many,
    /// From start to exit, beside xargs, GNU parallel and mpiexec
    Start,
    /// The same of MPI programs, beside both MPIs' launchers
    Mpi,
    /// Ranks placed by cost beside block and cyclic; checkpoints of the MPI example
    Gang,
    /// dcgather beside MPI_Gatherv, and beside dc's own connections
    Gather,
    /// The default copies of checkpoints and results, beside keep = "local"
    Keep,
    /// Balance of the split of the mask, and its time
    Split,
    /// The first and third run of a learned split beside the true weights, for plain ranks and an MPI job
    Learned,
    /// Dynamic and learned splits and rebalancing on 100 seeded cost shapes, simulated
    Balance,
    /// --split dynamic on 64 ranks that sleep for their cost
    Dynamic,
    /// --split dynamic on two ranks that compute, beside xargs and Dask
    Computing,
    /// The exchange of named arrays beside one by hand, and their restart on other blocks
    Arrays,
    /// dc.map_blocks beside xarray.map_blocks on Dask, for a model of the land
    MapBlocks,
    /// --rebalance on 64 MPI ranks that sleep for their cost
    Rebalance,
    /// A mask of 933 million cells in 4,096 blocks: time and memory
    Mask,
    /// 64 lanes, 512 tiles of the mask, beside file order
    Tiles,
    /// 200 Python subtasks that import numpy, with and without dc_next, beside a process pool
    Next,
    /// Ten million items with a compiled worker, with the log and with awk, beside each worker alone; memory
    Items,
    /// dcweb: the first view of 100,000 subtasks and jobs, the delay of a change, and the cost of 50 viewers
    Web,
    /// A run with 20 random SIGKILLs beside an undisturbed one
    Kills,
    /// From a rank's SIGKILL to its restart, beside kill, wait and posix_spawn
    Restart,
    /// A rank that prints as fast as it can: memory, and what others suffer
    Flood,
    /// Submissions to a scheduler, beside a write and a sync; and its start with 100,000 of them
    Submit,
    /// The scheduler's memory with 100,000 held scripts
    Held,
    /// The cost of measuring jobs, on a node and in the scheduler
    Sampling,
    /// The Python executor beside Python's own pools, Dask and Ray
    Executor,
    /// Queries of dcacct out of a million jobs, beside awk
    Books,
    /// One user's submissions during another's flood; a million waiting jobs on a thousand nodes
    Order,
    /// A cluster of four nodes on this machine: its rate beside dcrun alone, restarts, a lost node, a flood of output
    Cluster,
    /// Three heads with etcd: the time without a leader beside Slurm's backup controller; rates beside one scheduler
    Failover,
    /// On a real Slurm of four nodes: subtasks, arrays, the start and an MPI model beside Slurm's own ways
    Slurm,
    /// sbatch, srun and squeue on dc beside a real Slurm
    Commands,
    /// Unequal nodes beside a real Slurm: the jobs that run at once, and the time of mixes of 200 jobs
    Fill,
    /// A scheduling pass with memory, GPUs, wide jobs and backfill on a thousand unequal nodes
    Shapes,
    /// A million queued subtasks on a thousand nodes: time and memory of the scheduler's decisions
    Decide,
    /// This build beside the earlier releases in DC_BENCH_RELEASES
    Releases,
    /// Short scripts, and an array with a prolog and an epilog, beside a Slurm tuned for throughput
    Throughput,
    /// The CPU time of srun for each of 32 and 128 real nodes, beside dcrun's
    StepCpu,
    /// A thousand real dcd: registration, a step, an MPI job, 100,000 waiting jobs and a restart
    Scale,
}

/// Settings shared by all benchmarks.
#[derive(Clone)]
pub struct BenchSettings {
    /// The directory with dc's executables.
    pub bin: PathBuf,
    /// A directory for this run, on a disk.
    pub dir: PathBuf,
    /// The 0.25 degree mask.
    pub mask: PathBuf,
    /// Whether to run fewer repeats.
    pub quick: bool,
}

impl BenchSettings {
    /// The number of repeats: `full`, or 2 with `--quick`.
    pub fn repeats(&self, full: usize) -> usize {
        if self.quick { 2 } else { full }
    }

    /// The version of the measured programs.
    pub fn version(&self) -> Result<String, BenchError> {
        let line = runner::output(Command::new(self.dcrun()?).arg("--version"), Duration::from_secs(60))?;
        Ok(line.trim_start_matches("dcrun").trim().to_owned())
    }

    /// The path of dcrun, or an error if it is not built.
    pub fn dcrun(&self) -> Result<PathBuf, BenchError> {
        let path = self.bin.join("dcrun");
        if path.is_file() { Ok(path) } else { Err(BenchError::NotBuilt(path)) }
    }
}

fn executable_dir() -> Result<PathBuf, BenchError> {
    let this = std::env::current_exe().map_err(BenchError::io("find", Path::new("this program")))?;
    Ok(this.parent().unwrap_or(Path::new(".")).to_owned())
}

fn run(cli: BenchArgs) -> Result<(), BenchError> {
    let here = executable_dir()?;
    let parent = cli.dir.unwrap_or_else(|| here.clone());
    let (disk, durable) = disk::file_system_kind(&parent)?;
    let dir = tempfile::Builder::new()
        .prefix("bench-")
        .tempdir_in(&parent)
        .map_err(BenchError::io("make a directory in", &parent))?;
    let settings = BenchSettings {
        bin: cli.bin.unwrap_or(here),
        dir: dir.path().to_owned(),
        mask: cli.mask,
        quick: cli.quick,
    };

    let machine = machine::describe();
    println!("{machine}");
    println!("spool on {disk}{}", if durable { "" } else { ": NOT A DISK, so that rates do not count" });
    let report = match cli.write {
        Some(_) if !durable => return Err(BenchError::NotOnDisk),
        Some(page) => Some(FigurePage::open(page, settings.version()?, machine.clone())?),
        None => None,
    };
    let mut all = Map::new();
    all.insert("machine".to_owned(), json!(machine));
    all.insert("spool".to_owned(), json!({ "file_system": disk, "on_disk": durable }));
    all.insert("quick".to_owned(), json!(settings.quick));
    for figure in BenchFigure::value_variants() {
        if !cli.only.is_empty() && !cli.only.contains(figure) {
            continue;
        }
        println!();
        let (name, value): (&str, Value) = match figure {
            BenchFigure::Launch => ("launch", figures::launch::measure(&settings)?),
            BenchFigure::Enforce => ("enforce", figures::enforce::measure(&settings)?),
            BenchFigure::Many => ("many", figures::many::measure(&settings)?),
            BenchFigure::Start => ("start", figures::start::measure(&settings)?),
            BenchFigure::Mpi => ("mpi", figures::mpi::measure(&settings)?),
            BenchFigure::Gang => ("gang", figures::gang::measure(&settings)?),
            BenchFigure::Gather => ("gather", figures::gather::measure(&settings)?),
            BenchFigure::Keep => ("keep", figures::keep::measure(&settings)?),
            BenchFigure::Split => ("split", figures::domains::split::measure(&settings)?),
            BenchFigure::Learned => ("learned", figures::domains::learned::measure(&settings)?),
            BenchFigure::Balance => ("balance", figures::domains::balance::measure(&settings)?),
            BenchFigure::Dynamic => ("dynamic", figures::domains::dynamic::measure_dynamic(&settings)?),
            BenchFigure::Computing => ("computing", figures::domains::dynamic::measure_computing(&settings)?),
            BenchFigure::Arrays => ("arrays", figures::domains::python::measure_arrays(&settings)?),
            BenchFigure::MapBlocks => {
                ("map_blocks", figures::domains::python::measure_map_blocks(&settings)?)
            }
            BenchFigure::Rebalance => ("rebalance", figures::domains::dynamic::measure_rebalance(&settings)?),
            BenchFigure::Mask => ("mask", figures::domains::mask::measure(&settings)?),
            BenchFigure::Tiles => ("tiles", figures::domains::tiles::measure(&settings)?),
            BenchFigure::Next => ("next", figures::next::measure(&settings)?),
            BenchFigure::Items => ("items", figures::items::measure(&settings)?),
            BenchFigure::Web => ("web", figures::web::measure(&settings)?),
            BenchFigure::Kills => ("kills", figures::kills::measure(&settings)?),
            BenchFigure::Restart => ("restart", figures::restart::measure(&settings)?),
            BenchFigure::Flood => ("flood", figures::flood::measure(&settings)?),
            BenchFigure::Sampling => ("sampling", figures::sampling::measure(&settings)?),
            BenchFigure::Held => ("held", figures::held::measure(&settings)?),
            BenchFigure::Submit => ("submit", figures::submit::measure(&settings)?),
            BenchFigure::Executor => ("executor", figures::executor::measure(&settings)?),
            BenchFigure::Books => ("books", figures::books::measure(&settings)?),
            BenchFigure::Order => ("order", figures::order::measure(&settings)?),
            BenchFigure::Cluster => ("cluster", figures::cluster::measure(&settings)?),
            BenchFigure::Failover => ("failover", figures::failover::measure(&settings, &cli.part)?),
            BenchFigure::Slurm => ("slurm", figures::slurm::measure(&settings)?),
            BenchFigure::Commands => ("commands", figures::commands::measure(&settings)?),
            BenchFigure::Fill => ("fill", figures::fill::measure(&settings)?),
            BenchFigure::Shapes => ("shapes", figures::shapes::measure(&settings)?),
            BenchFigure::Decide => ("decide", figures::decide::measure(&settings)?),
            BenchFigure::Releases => ("releases", figures::releases::measure(&settings)?),
            BenchFigure::Throughput => ("throughput", figures::throughput::measure(&settings)?),
            BenchFigure::StepCpu => ("step-cpu", figures::step_cpu::measure(&settings)?),
            BenchFigure::Scale => ("scale", figures::scale::measure(&settings)?),
        };
        if let Some(report) = &report {
            report.record(name, &value)?;
        }
        all.insert(name.to_owned(), value);
    }
    if let Some(path) = cli.json {
        let text = format!("{:#}\n", Value::Object(all));
        std::fs::write(&path, text).map_err(BenchError::io("write", &path))?;
    }
    Ok(())
}

fn main() -> ExitCode {
    let main_ns = clock::monotonic_ns();
    let cli = BenchArgs::parse();
    match cli.kernel {
        Some(BenchKernel::Sleep { ns, cells }) => return kernels::sleep::run(ns, cells),
        Some(BenchKernel::Step { steps, interval, counts }) => {
            return kernels::step::run(steps, interval, &counts);
        }
        Some(BenchKernel::Note { pipe }) => return kernels::note::run(main_ns, &pipe),
        Some(BenchKernel::Print { way, seconds, bytes }) => {
            return kernels::print::run(way, Duration::from_secs(seconds), bytes);
        }
        Some(BenchKernel::Answer) => return ExitCode::from(u8::from(kernels::answer::run().is_err())),
        Some(BenchKernel::Cut { mask, parts }) => return kernels::cut::run(&mask, parts),
        Some(BenchKernel::Decisions { jobs, subtasks }) => return kernels::decisions::run(jobs, subtasks),
        None => {}
    }
    match run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("dc-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
