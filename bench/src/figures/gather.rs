//! dcgather beside one MPI_Gatherv in C that verifies checksums, and results by MPI beside results that come directly.
//! The first two are compared twice: from files to files, and their transfers alone, from memory to memory. The others
//! are compared from the last result to the merged file.

use super::mpi::{compile, dcrun, run_and_parse_numbers};
use crate::daemon::BenchCluster;
use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_spool::layout;
use dc_spool::result::{Dtype, Layout, ResultStore};
use dc_sys::files::OpenDir;
use serde_json::{Map, Value, json};
use std::error::Error;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

/// The result size of each of the two processes.
const RESULT_BYTES: usize = 128 << 20;
/// How long the ranks with large results compute, in seconds: longer than a gather needs to start.
const COMPUTE_S: u32 = 2;
const JOB: JobUuid = JobUuid([1; 16]);
/// Forces MPI to use TCP, although both nodes are on this machine.
const FORCE_TCP_ENV: [(&str, &str); 5] = [
    ("UCX_TLS", "tcp,self"),
    ("UCX_NET_DEVICES", "lo"),
    ("OMPI_MCA_pml", "ob1"),
    ("OMPI_MCA_btl", "tcp,self"),
    ("OMPI_MCA_btl_tcp_if_include", "lo"),
];

const ONE_NODE_TARGETS: [BenchTarget; 2] = [
    BenchTarget::at_least("on one node with files, of the rate of MPI_Gatherv with checksums", 0.85),
    BenchTarget::at_least("on one node in memory, of the rate of MPI_Gatherv with checksums", 0.85),
];
const TWO_NODE_TARGETS: [BenchTarget; 2] = [
    BenchTarget::at_least("on two nodes with files, of the rate of MPI_Gatherv with checksums", 0.85),
    BenchTarget::at_least("on two nodes in memory, of the rate of MPI_Gatherv with checksums", 0.85),
];
const SMALL_RESULTS_TARGET: BenchTarget =
    BenchTarget::at_most("10,000 small results by MPI until merged, of the time of direct", 1.1);
const LARGE_RESULTS_TARGET: BenchTarget =
    BenchTarget::at_most("256 MiB by MPI until merged, of the time of direct", 1.1);

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let dir = settings.dir.join("gather");
    make_results(&dir).map_err(io::Error::other).map_err(BenchError::io("write results in", &dir))?;
    let cluster = BenchCluster::start(settings, 2, 1, 60)?;
    let on_two = |options: &[&str]| {
        let mut command = cluster.command("dcrun")?;
        command.arg("-q").args(options).envs(FORCE_TCP_ENV).stdin(Stdio::null());
        Ok(command)
    };
    let mut all = Map::new();
    for mpi in ["mpich", "openmpi"] {
        let dcgather = settings.bin.join(format!("dcgather-{mpi}"));
        if !dcgather.is_file() {
            println!("{} is not there: make gather builds it", dcgather.display());
            continue;
        }
        let transfer = settings.bin.join(format!("transfer-{mpi}"));
        let programs = [&*dcgather, &transfer, &compile(&format!("mpicc.{mpi}"), "gatherv", "", settings)?];
        println!("{mpi}, two processes of {} MiB each:", RESULT_BYTES >> 20);
        let one = rates(settings, &dir, programs, ONE_NODE_TARGETS, || dcrun(settings))?;
        let two = rates(settings, &dir, programs, TWO_NODE_TARGETS, || on_two(&["-N", "2", "--mpi=native"]))?;
        let with_it = || {
            let mut command = on_two(&[])?;
            command.env("DC_GATHER", &dcgather);
            Ok(command)
        };
        let small = compare_mpi_and_direct(settings, (10_000, 100, 0), SMALL_RESULTS_TARGET, with_it)?;
        let large =
            compare_mpi_and_direct(settings, (2, RESULT_BYTES, COMPUTE_S), LARGE_RESULTS_TARGET, with_it)?;
        all.insert(
            mpi.to_owned(),
            json!({ "one_node": one, "two_nodes": two, "small": small, "large": large }),
        );
    }
    Ok(Value::Object(all))
}

/// The time from the end of the last subtask to the merged file, by dcrun's events. Subtasks that compute are also run
/// with `--gather=auto`, which learns their size too late to start its gather early.
fn compare_mpi_and_direct(
    settings: &BenchSettings,
    (results, bytes, compute_s): (usize, usize, u32),
    target: BenchTarget,
    dcrun: impl Fn() -> Result<Command, BenchError>,
) -> Result<Value, BenchError> {
    let (events, merged) = (settings.dir.join("events"), settings.dir.join("merged"));
    let (write, compute) = (format!("head -c {bytes} /dev/zero"), format!("sleep {compute_s}; exec \"$@\""));
    let wrapper = if compute_s > 0 { &["sh", "-c", &compute, "sh"][..] } else { &[] };
    let run = |gather: &str| {
        let mut command = dcrun()?;
        command.args(format!("-N 2 -n {results} --gather={gather} --result=stdout").split(' '));
        command
            .args([format!("--json={}", events.display()), format!("--merge=concat:{}", merged.display())]);
        command
            .args(wrapper)
            .args(write.split(' '))
            .status()
            .map_err(BenchError::io("run dcrun for", &events))?;
        fs::remove_file(&merged).map_err(BenchError::io("remove", &merged))?;
        let text = fs::read_to_string(&events).map_err(BenchError::io("read", &events))?;
        let all: Vec<Value> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let last = |name: &str| all.iter().rfind(|event| event["event"] == name).cloned().unwrap_or_default();
        let (gathered, how) = (last("gathered"), if gather == "direct" { "direct" } else { "mpi" });
        match (last("ended")["t_ns"].as_f64(), gathered["t_ns"].as_f64(), last("merged")["t_ns"].as_f64()) {
            (Some(from), Some(come), Some(to)) if gathered["how"] == how => {
                Ok([to, come].map(|at| (at - from) / 1e9))
            }
            _ => {
                let (program, how) = ("dcrun".to_owned(), format!("has not gathered by {how}"));
                Err(BenchError::Failed { program, how, words: gathered.to_string() })
            }
        }
    };
    let ways = if compute_s > 0 { &["direct", "mpi", "auto"][..] } else { &["direct", "mpi"] };
    let mut runs = vec![Vec::new(); ways.len()];
    for _ in 0..settings.repeats(if compute_s > 0 { 5 } else { 3 }) {
        for (gather, runs) in ways.iter().zip(&mut runs) {
            runs.push(run(gather)?);
        }
    }
    let samples =
        |runs: &Vec<[f64; 2]>| [0, 1].map(|at| SortedSample::new(runs.iter().map(|run| run[at]).collect()));
    let (samples, mut figures, mut rows) =
        (runs.iter().map(samples).collect::<Vec<_>>(), Map::new(), Vec::new());
    let of_direct = |at: usize| samples[at][0].median() / samples[0][0].median();
    for (at, (gather, [to_merged, to_gathered])) in ways.iter().zip(&samples).enumerate() {
        let ratio = format!("{:.2}", of_direct(at));
        rows.push(vec![format!("--gather={gather}"), to_gathered.shown(2), to_merged.shown(2), ratio]);
        figures.insert(format!("{gather}_s"), to_merged.to_json());
        figures.insert(format!("{gather}_gathered_s"), to_gathered.to_json());
    }
    let title = format!("{results} results of {bytes} bytes from two nodes");
    table::print(&[&title, "s until gathered", "s until merged", "of direct"], &rows);
    figures.insert("targets".to_owned(), json!([target.check_and_print(of_direct(1), 2)]));
    Ok(Value::Object(figures))
}

/// A node's directory with a result for each process, the list of these, and a plain file of that size.
fn make_results(dir: &Path) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (bytes, mut wanted) = (vec![7; RESULT_BYTES], String::new());
    for rank in 0..2 {
        let spool = dir.join(format!("{rank}/{JOB}"));
        fs::create_dir_all(spool.join(layout::RESULT_DIR))?;
        let results = ResultStore::open(&OpenDir::open(&spool)?, JOB)?;
        let mut writer = results.writer(SubtaskId(rank), Attempt(1), Dtype::U1, Layout::Bytes, 1)?;
        writer.append(&bytes)?;
        wanted += &format!("{rank} 1 {RESULT_BYTES} {}\n", writer.meta().crc);
        writer.finish()?;
    }
    fs::write(dir.join("plain"), bytes)?;
    Ok(fs::write(dir.join("list"), wanted)?)
}

/// Measures transfer rates. Each program reports its own time, excluding its launch.
fn rates(
    settings: &BenchSettings,
    dir: &Path,
    [dcgather, transfer, gatherv]: [&Path; 3],
    [with_files, in_memory]: [BenchTarget; 2],
    dcrun: impl Fn() -> Result<Command, BenchError>,
) -> Result<Value, BenchError> {
    let into = dir.join(layout::RESULT_DIR);
    let run = |program: &Path, script: &str| {
        fs::create_dir(&into).map_err(BenchError::io("make", &into))?;
        let output = run_and_parse_numbers(
            dcrun()?.args(["-n", "2", "sh", "-c", script]).arg(program).current_dir(dir),
        );
        fs::remove_dir_all(&into).map_err(BenchError::io("remove", &into))?;
        output
    };
    let mut rates = [const { Vec::new() }; 4];
    for _ in 0..settings.repeats(5) {
        // dcgather removes it.
        fs::copy(dir.join("list"), dir.join("wanted")).map_err(BenchError::io("copy the list in", dir))?;
        let own = run(dcgather, &format!("DC_SPOOL=$DC_RANK/own exec \"$0\" . {JOB}"))?;
        let alone = run(transfer, &format!("exec \"$0\" {RESULT_BYTES}"))?;
        let peer = run(gatherv, &format!("exec \"$0\" {RESULT_BYTES} plain {}/all", layout::RESULT_DIR))?;
        for (rates, seconds) in rates.iter_mut().zip(own.last().into_iter().chain(&alone).chain(&peer)) {
            rates.push(2.0 * RESULT_BYTES as f64 / seconds / 1e9);
        }
    }
    let [own, alone, files, memory] = rates.map(SortedSample::new);
    let rows = [
        ("dcgather, files to files", &own),
        ("MPI_Gatherv and checksums, files to a file", &files),
        ("dcgather's transfer and checksums, memory to memory", &alone),
        ("MPI_Gatherv and checksums, memory to memory", &memory),
    ];
    table::print(
        &["", "GB/s, median (range)"],
        &rows.map(|(name, rates)| vec![name.to_owned(), rates.shown(2)]),
    );
    let targets = [
        with_files.check_and_print(own.median() / files.median(), 2),
        in_memory.check_and_print(alone.median() / memory.median(), 2),
    ];
    Ok(json!({
        "targets": targets,
        "dcgather_gb_s": own.to_json(),
        "gatherv_gb_s": files.to_json(),
        "transfer_gb_s": alone.to_json(),
        "in_memory_gb_s": memory.to_json(),
    }))
}
