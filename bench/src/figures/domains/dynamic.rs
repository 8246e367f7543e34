//! Real runs with `--split dynamic` and `--rebalance` on seeded cost shapes, beside the default split.

use super::balance::{DRIFT_MAPS, FIRST_SEED, IDEAL_NS, JOB_DRIFT, NODES, RANKS};
use super::python::run_script;
use super::split::read_mask;
use crate::balance::shape::{CostMap, CostShape, coast_distances};
use crate::error::BenchError;
use crate::figures::mpi::compile;
use crate::figures::start::find;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, runner, table};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(1200);
const MPICC: &str = "mpicc.mpich";
const MPI_IDEAL_NS: f64 = 120e9;
const MPI_STEPS: &str = "300";

/// A shape's cost maps in a file, for `bench/mpi/shaped.c`.
struct ShapedKernel<'a> {
    settings: &'a BenchSettings,
    maps: PathBuf,
    arguments: Vec<String>,
}

impl<'a> ShapedKernel<'a> {
    /// A kernel that takes `ideal_ns` if all ranks end together.
    fn new(
        settings: &'a BenchSettings,
        shape: &CostShape,
        maps: u32,
        ideal_ns: f64,
    ) -> Result<Self, BenchError> {
        let sea = read_mask(settings)?;
        let (coast, last) = (coast_distances(&sea), f64::from((maps - 1).max(1)));
        let maps: Vec<CostMap> =
            (0..maps).map(|at| shape.cost_map(&sea, &coast, JOB_DRIFT * f64::from(at) / last)).collect();
        let head = [maps[0].columns, maps.len()].map(|it| (it as u64).to_le_bytes());
        let sums = maps.iter().flat_map(|map| &map.sums).map(|sum| sum.to_le_bytes());
        let file = settings.dir.join("maps");
        std::fs::write(&file, head.into_iter().chain(sums).collect::<Vec<_>>().concat())
            .map_err(BenchError::io("write", &file))?;
        let ends = (maps[0].total() + maps[maps.len() - 1].total()) / 2.0;
        let cost =
            if maps.len() == 1 { ends } else { (maps.iter().map(CostMap::total).sum::<f64>() - ends) / last };
        let speed: f64 = (0..RANKS).map(|rank| 1.0 / shape.slowdown(rank)).sum();
        let slow = shape.slow_node.iter().flat_map(|(node, factor)| [node.to_string(), factor.to_string()]);
        let arguments = std::iter::once((ideal_ns * speed / cost).to_string()).chain(slow).collect();
        Ok(Self { settings, maps: file, arguments })
    }

    fn wall_ns(&self, program: &Path, options: &[&str], variable: (&str, &str)) -> Result<f64, BenchError> {
        let mut command = Command::new(self.settings.dcrun()?);
        command.args(["-q", "--local", "--oversubscribe", "-n", &RANKS.to_string()]).args(options);
        command.arg("--domain").args([&self.settings.mask, program, &self.maps]).args(&self.arguments);
        command.env("XDG_STATE_HOME", &self.settings.dir).env(variable.0, variable.1).stdin(Stdio::null());
        Ok(runner::took(&mut command, DEADLINE)?.as_nanos() as f64)
    }
}

fn compile_shaped(settings: &BenchSettings, compiler: &str, flag: &str) -> Result<PathBuf, BenchError> {
    let library = settings.bin.join("libdcspool.a");
    compile(compiler, "shaped", &format!("{flag} -Ispool/capi/include '{}' -lm", library.display()), settings)
}

pub fn measure_dynamic(settings: &BenchSettings) -> Result<Value, BenchError> {
    let (program, dynamic) = (compile_shaped(settings, "cc", "")?, ["--split", "dynamic"]);
    let (mut rows, mut staying) = (Vec::new(), Vec::new());
    for seed in (FIRST_SEED..).take(settings.repeats(8)) {
        let shape = CostShape::new(seed, NODES);
        let ns =
            ShapedKernel::new(settings, &shape, 1, IDEAL_NS)?.wall_ns(&program, &dynamic, ("STAYS", "1"))?;
        rows.push(vec![shape.name, format!("{:.3}", ns / IDEAL_NS)]);
        staying.push(ns / IDEAL_NS);
    }
    println!("{RANKS} ranks that sleep for their cost, and stay");
    table::print(&["", "of the ideal"], &rows);
    let (staying, mut behind) = (SortedSample::new(staying), 0.0_f64);
    for shape in [CostShape::even(), CostShape::new(FIRST_SEED, NODES)] {
        let (kernel, start) = (ShapedKernel::new(settings, &shape, 1, IDEAL_NS)?, ("START_MS", "1000"));
        let ratio = kernel.wall_ns(&program, &dynamic, start)? / kernel.wall_ns(&program, &[], start)?;
        println!("1 s to start, {}: {ratio:.3} of the default split's time", shape.name);
        behind = behind.max(ratio);
    }
    let targets = [
        BenchTarget::at_most("a persistent kernel, median", 1.03).check_and_print(staying.median(), 3),
        BenchTarget::at_most("a persistent kernel, worst", 1.10).check_and_print(staying.max(), 3),
        BenchTarget::at_most("1 s to start, of the default split", 1.05).check_and_print(behind, 3),
    ];
    Ok(json!({ "targets": targets, "staying": staying.to_json() }))
}

/// Two ranks that compute, beside `xargs -P` and Dask on equal tiles.
pub fn measure_computing(settings: &BenchSettings) -> Result<Value, BenchError> {
    let kernel = ShapedKernel::new(settings, &CostShape::new(FIRST_SEED, NODES), 1, IDEAL_NS)?;
    run_script(settings, "computing.py", &[kernel.maps.as_ref(), "compare".as_ref()])
}

pub fn measure_rebalance(settings: &BenchSettings) -> Result<Value, BenchError> {
    if find(MPICC).is_none() {
        println!("--rebalance: {MPICC} is not installed");
        return Ok(Value::Null);
    }
    let (program, mut targets) = (compile_shaped(settings, MPICC, "-DMPI")?, Vec::new());
    println!("{RANKS} MPI ranks that sleep for their cost, with --rebalance: wall time over the ideal");
    let even = ShapedKernel::new(settings, &CostShape::even(), 1, MPI_IDEAL_NS)?;
    let floor_ns = even.wall_ns(&program, &[], ("STEPS", MPI_STEPS))?;
    println!("  the floor, an even cost without the option: {:.3}", floor_ns / MPI_IDEAL_NS);
    let shapes = [
        ("a moving hot spot", CostShape::moving_spot(FIRST_SEED, &read_mask(settings)?), DRIFT_MAPS),
        ("a slow node", CostShape::with_slow_node(FIRST_SEED, NODES), 1),
    ];
    for (name, shape, maps) in shapes {
        let kernel = ShapedKernel::new(settings, &shape, maps, MPI_IDEAL_NS)?;
        let ns = kernel.wall_ns(&program, &["--rebalance"], ("STEPS", MPI_STEPS))?;
        targets.push(BenchTarget::at_most(name, 1.15).check_and_print(ns / MPI_IDEAL_NS, 3));
    }
    Ok(json!({ "targets": targets, "floor": floor_ns / MPI_IDEAL_NS }))
}
