//! Tests the ocean example: its climate against the closed form, its coordinates against the grid, and bit-identical
//! results after kills.

use crate::build::{crate_dir, library, run_ok};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_spool::checkpoint::CheckpointStore;
use dc_spool::header::RecordFileKind;
use dc_spool::record_file::RecordFile;
use dc_spool::result::{Dtype, Layout, ResultStore};
use dc_sys::files::OpenDir;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const DEADLINE: Duration = Duration::from_secs(120);
const JOB: JobUuid = JobUuid([9; 16]);
const NX: usize = 36;
const NY: usize = 18;

fn is_sea(x: usize, y: usize) -> bool {
    !(x * 7 + y * 5).is_multiple_of(3)
}

/// The compiled kernel, a small mask that covers every latitude, and a temporary directory.
struct OceanFixture {
    dir: tempfile::TempDir,
    kernel: PathBuf,
    mask: PathBuf,
}

impl OceanFixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let kernel = dir.path().join("kernel");
        let sources = crate_dir().join("../../examples/ocean");
        let mut cc = Command::new("gcc");
        cc.args(["-O2", "-std=c99", "-Wall", "-Wextra", "-Werror", "-pedantic", "-ffp-contract=off", "-o"]);
        cc.arg(&kernel).arg("-I").arg(crate_dir().join("include"));
        cc.args(["ocean.c", "climate.c", "options.c"].map(|name| sources.join(name)));
        cc.args(dc_test_support::fast_linker());
        run_ok(cc.arg(library().join("libdcspool.a")).args(["-lm", "-lpthread", "-ldl"]));
        let mask = dir.path().join("mask.pbm");
        let rows =
            (0..NY).map(|y| (0..NX).map(|x| if is_sea(x, y) { "1 " } else { "0 " }).collect::<String>());
        let text = format!("P1\n{NX} {NY}\n{}\n", rows.collect::<Vec<_>>().join("\n"));
        std::fs::write(&mask, text).unwrap();
        Self { dir, kernel, mask }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.kernel);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("DC_") {
                command.env_remove(name);
            }
        }
        command.args(args);
        command
    }

    fn standalone_command(&self, spool: &str, args: &[&str]) -> Command {
        let mut command = self.command(args);
        command.env("DC_SPOOL", self.dir.path().join(spool)).arg("--domain").arg(&self.mask);
        command
    }

    /// The payload of the only result of a standalone run, as doubles.
    fn standalone_result(&self, spool: &str) -> Vec<f64> {
        let results = self.dir.path().join(spool).join("result");
        let mut names = std::fs::read_dir(results).unwrap();
        let path = names.next().unwrap().unwrap().path();
        assert!(names.next().is_none(), "one result");
        let file = RecordFile::open_path(&path, RecordFileKind::Result).unwrap();
        file.verify().unwrap();
        let mut bytes = vec![0; usize::try_from(file.header().payload_bytes).unwrap()];
        file.read(0, &mut bytes).unwrap();
        doubles(&bytes)
    }

    /// Creates a job's spool directory as dcrun's starter does.
    fn create_spool(&self, spool: &str) -> PathBuf {
        let dir = self.dir.path().join(spool);
        for name in ["ckpt", "result"] {
            std::fs::create_dir_all(dir.join(name)).unwrap();
        }
        dir
    }

    fn rank_command(&self, spool: &Path, subtask: u32, attempt: u32, block: &str, args: &[&str]) -> Command {
        let mut command = self.command(args);
        command
            .env("DC_JOB_UUID", JOB.to_string())
            .env("DC_SPOOL", spool)
            .env("DC_SUBTASK", subtask.to_string())
            .env("DC_ATTEMPT", attempt.to_string())
            .env("DC_BLOCK", block)
            .env("DC_GRID", format!("{NX} {NY}"))
            .env("DC_DOMAIN", &self.mask);
        let checkpoints = CheckpointStore::open(&OpenDir::open(spool).unwrap(), JOB).unwrap();
        let choice = checkpoints.newest_valid(SubtaskId(subtask), None, Attempt(attempt)).unwrap();
        if let Some(from) = choice.from {
            command.env("DC_RESTART_FROM", from.path);
        }
        command
    }
}

fn doubles(bytes: &[u8]) -> Vec<f64> {
    let (values, _) = bytes.as_chunks();
    values.iter().copied().map(f64::from_le_bytes).collect()
}

fn result(spool: &Path, subtask: u32, attempt: u32) -> Vec<u8> {
    let results = ResultStore::open(&OpenDir::open(spool).unwrap(), JOB).unwrap();
    let reader = results.open_verified(SubtaskId(subtask), Attempt(attempt)).unwrap();
    assert_eq!((reader.format().layout, reader.format().values_per_cell), (Layout::Effective, 1));
    let mut bytes = vec![0; usize::try_from(reader.meta().len).unwrap()];
    reader.read_at(0, &mut bytes).unwrap();
    bytes
}

/// Annual mean insolation by latitude, from the formula and not from the kernel's code, integrated over the hours of
/// each day instead of by the hour angle of sunset.
fn insolation(latitude: f64) -> f64 {
    const MINUTES: u32 = 1440;
    let phi = latitude.to_radians();
    let mut sum = 0.0;
    for day in 1..=365 {
        let angle = f64::from(day) / 365.0 * std::f64::consts::TAU;
        let declination = 23.45_f64.to_radians() * (angle + 284.0 / 365.0 * std::f64::consts::TAU).sin();
        let distance = 1.0 + 0.033 * angle.cos();
        let hours = (0..MINUTES).map(|minute| {
            let hour = (f64::from(minute) + 0.5) / f64::from(MINUTES) * std::f64::consts::TAU;
            (phi.sin() * declination.sin() + phi.cos() * declination.cos() * hour.cos()).max(0.0)
        });
        sum += 1361.0 * distance * hours.sum::<f64>() / f64::from(MINUTES);
    }
    sum / 365.0
}

#[test]
fn with_constant_albedo_the_annual_mean_is_the_closed_form() {
    let ocean = OceanFixture::new();
    let args = ["--albedo", "0.3", "--verify", "--years", "150"];
    run_ok(&mut ocean.standalone_command("spool", &args));
    let found = ocean.standalone_result("spool");
    let mut found = found.iter();
    for y in 0..NY {
        let latitude = 90.0 - (y as f64 + 0.5) * 180.0 / NY as f64;
        let expected = (0.7 * insolation(latitude) - 203.3) / 2.09;
        for _ in (0..NX).filter(|x| is_sea(*x, y)) {
            let mean = found.next().unwrap();
            // The remaining difference is the error of the sum over hours above, not the kernel's.
            assert!((mean - expected).abs() < 1e-3, "at {latitude}: {mean} instead of {expected}");
        }
    }
    assert!(found.next().is_none());
}

#[test]
fn verification_fails_with_too_few_years() {
    let ocean = OceanFixture::new();
    let few =
        ocean.standalone_command("few", &["--albedo", "0.3", "--verify", "--years", "3"]).output().unwrap();
    assert_eq!(few.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&few.stderr).contains("so few years"));
}

#[test]
fn cell_indices_do_not_depend_on_the_split() {
    let ocean = OceanFixture::new();
    for (dtype, code) in [(Dtype::F8, "f8"), (Dtype::I8, "i8"), (Dtype::U4, "u4")] {
        let spool = ocean.create_spool(code);
        for (subtask, [x0, y0, x1, y1]) in
            [[0, 0, 20, 10], [20, 0, NX, 10], [0, 10, NX, NY]].into_iter().enumerate()
        {
            let block = format!("{x0} {y0} {x1} {y1}");
            let args = ["--check", "index", "--dtype", code];
            run_ok(&mut ocean.rank_command(&spool, subtask as u32, 1, &block, &args));
            let mut bytes = &result(&spool, subtask as u32, 1)[..];
            for (x, y) in (y0..y1).flat_map(|y| (x0..x1).map(move |x| (x, y))).filter(|(x, y)| is_sea(*x, *y))
            {
                let (value, rest) = bytes.split_at(dtype.bytes());
                let index = match dtype {
                    Dtype::F8 => f64::from_le_bytes(value.try_into().unwrap()) as usize,
                    Dtype::I8 => i64::from_le_bytes(value.try_into().unwrap()) as usize,
                    _ => u32::from_le_bytes(value.try_into().unwrap()) as usize,
                };
                assert_eq!(index, y * NX + x);
                bytes = rest;
            }
            assert!(bytes.is_empty());
        }
    }
}

#[test]
fn a_cell_has_the_same_bits_in_any_block() {
    let ocean = OceanFixture::new();
    let args = ["--years", "5"];
    run_ok(&mut ocean.standalone_command("whole", &args));
    let whole = ocean.standalone_result("whole");
    let spool = ocean.create_spool("cut");
    let halves = ["0 0 36 7", "0 7 36 18"];
    let mut parts = Vec::new();
    for (subtask, block) in halves.into_iter().enumerate() {
        run_ok(&mut ocean.rank_command(&spool, subtask as u32, 1, block, &args));
        parts.extend(doubles(&result(&spool, subtask as u32, 1)));
    }
    let bits = |values: &[f64]| values.iter().map(|v| v.to_bits()).collect::<Vec<_>>();
    assert_eq!(bits(&parts), bits(&whole));
    assert!(whole.iter().all(|t| t.is_finite()));
}

/// Kills the child when dropped.
struct OceanChildGuard(Child);

impl Drop for OceanChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Kills the child once there are `count` checkpoints, whatever it is doing then.
fn kill_at_checkpoint_count(command: &mut Command, ckpt: &Path, count: usize) {
    let mut child = OceanChildGuard(command.stderr(Stdio::inherit()).spawn().unwrap());
    let started = Instant::now();
    loop {
        let written = std::fs::read_dir(ckpt).map_or(0, |entries| {
            let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
            names.filter(|name| name.ends_with(".ckpt")).count()
        });
        if written >= count {
            break;
        }
        assert!(child.0.try_wait().unwrap().is_none(), "ended with {written} checkpoints");
        assert!(started.elapsed() < DEADLINE, "{written} checkpoints in {DEADLINE:?}");
        std::thread::yield_now();
    }
    child.0.kill().unwrap();
    let status = child.0.wait().unwrap();
    assert!(!status.success(), "it ended before the kill");
}

#[test]
fn standalone_result_is_bit_identical_after_kills() {
    let ocean = OceanFixture::new();
    // Enough steps that no attempt ends before it is killed.
    let args = ["--years", "40", "--checkpoint-every", "500"];
    run_ok(&mut ocean.standalone_command("calm", &args));
    let ckpt = ocean.dir.path().join("rough/ckpt/00000000");
    for kill in [1, 4, 9, 30, 45] {
        kill_at_checkpoint_count(&mut ocean.standalone_command("rough", &args), &ckpt, kill);
    }
    run_ok(&mut ocean.standalone_command("rough", &args));
    let bits = |spool| ocean.standalone_result(spool).iter().map(|v| v.to_bits()).collect::<Vec<_>>();
    assert!(bits("calm") == bits("rough"));

    // As if the run had been interrupted before its result.
    for file in std::fs::read_dir(ocean.dir.path().join("rough/result")).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    let other = ocean.standalone_command("rough", &["--years", "41"]).output().unwrap();
    assert_eq!(other.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&other.stderr).contains("written with other arguments"));
}

#[test]
fn job_result_is_bit_identical_after_kills() {
    let ocean = OceanFixture::new();
    let spool = ocean.create_spool("job");
    let (block, args) = ("3 2 30 16", ["--years", "40", "--checkpoint-every", "500", "--albedo", "0.25"]);
    run_ok(&mut ocean.rank_command(&spool, 0, 1, block, &args));
    let ckpt = spool.join("ckpt/00000001");
    for (attempt, kill) in [(1, 2), (2, 10), (3, 40)] {
        kill_at_checkpoint_count(&mut ocean.rank_command(&spool, 1, attempt, block, &args), &ckpt, kill);
    }
    run_ok(&mut ocean.rank_command(&spool, 1, 4, block, &args));
    assert!(result(&spool, 0, 1) == result(&spool, 1, 4));
}

#[test]
fn invalid_arguments_are_reported() {
    let ocean = OceanFixture::new();
    let run = |args: &[&str]| {
        let output = ocean.command(args).env("DC_SPOOL", ocean.dir.path().join("none")).output().unwrap();
        (
            output.status.code(),
            String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or("").to_owned(),
        )
    };
    assert_eq!(
        run(&[]),
        (
            Some(1),
            "kernel: domain: there is no mask; use dcrun --domain MASK, or by hand --domain MASK".into()
        )
    );
    assert_eq!(
        run(&["--years", "-1"]),
        (Some(2), "kernel: --years takes a whole number in its range".into())
    );
    assert_eq!(run(&["--years", "0"]).0, Some(2));
    assert_eq!(run(&["--albedo", "2"]).0, Some(2));
    assert_eq!(run(&["--albedo", "nan"]).0, Some(2));
    assert_eq!(run(&["--verify"]).0, Some(2));
    assert_eq!(run(&["--dtype", "u4"]).0, Some(2));
    assert_eq!(run(&["--check", "index", "--dtype", "f4"]).0, Some(2));
    assert_eq!(run(&["--what"]).0, Some(2));
    assert_eq!(run(&["x"]).0, Some(2));
    assert_eq!(run(&["--domain", "/nowhere"]).0, Some(1));
    assert_eq!(run(&["--help"]), (Some(0), String::new()));
    assert!(!ocean.dir.path().join("none").exists(), "nothing is left");
}
