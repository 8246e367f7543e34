//! The example kernel in Python compared with the one in C: the same field to 1e-9, with kills, a resume and
//! the index check.

use dc_integration::command::TestCommand;
use dc_integration::fixtures::include_dir;
use dc_integration::npy::{self, NpyArray};
use dc_integration::{EventFile, TestDir, built_path, until, workspace_root};
use nix::sys::signal::Signal;
use std::path::PathBuf;

/// A twelfth of the world's sea, so that plain Python is done in seconds.
const NX: usize = 60;
const NY: usize = 30;

fn test_dir_with_mask() -> TestDir {
    let test_dir = TestDir::new();
    let sea = std::fs::read(workspace_root().join("examples/ocean/sea-mask-1deg.pbm")).unwrap();
    let raster = &sea[sea.len() - 180 * 45..];
    let cell = |x: usize, y: usize| raster[y * 6 * 45 + x * 6 / 8] >> (7 - x * 6 % 8) & 1;
    let rows = (0..NY).map(|y| (0..NX).map(|x| format!("{} ", cell(x, y))).collect::<String>() + "\n");
    test_dir.write("sea.pbm", format!("P1\n{NX} {NY}\n{}", rows.collect::<String>()));
    test_dir
}

fn c_kernel(test_dir: &TestDir) -> PathBuf {
    let (kernel, ocean) = (test_dir.path("kernel"), workspace_root().join("examples/ocean"));
    let mut gcc = test_dir
        .command("gcc")
        .args("-O2 -std=c99 -ffp-contract=off -o")
        .arg(&kernel)
        .arg("-I")
        .arg(include_dir());
    for source in ["ocean.c", "climate.c", "options.c"] {
        gcc = gcc.arg(ocean.join(source));
    }
    gcc.arg(built_path("libdcspool.a")).args("-lm -lpthread -ldl").run().assert_status(0);
    kernel
}

/// Sets the variables by which Python finds the module, and the module the library.
fn with_python_env(ask: TestCommand) -> TestCommand {
    ask.env("PYTHONPATH", workspace_root().join("python"))
        .env("DC_LIB", built_path("libdcspool.so"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
}

fn py_kernel() -> PathBuf {
    workspace_root().join("examples/ocean/ocean.py")
}

fn assert_same(one: &NpyArray, other: &NpyArray) {
    assert_eq!((one.shape, &one.descr), (other.shape, &other.descr));
    let mut sea = 0;
    for (at, (a, b)) in one.values.iter().zip(&other.values).enumerate() {
        assert_eq!(a.is_nan(), b.is_nan(), "cell {at}");
        sea += usize::from(!a.is_nan());
        assert!(a.is_nan() || (a - b).abs() <= 1e-9, "cell {at}: {a} and {b}");
    }
    assert!(sea > NX * NY / 2, "{sea} cells of sea");
}

#[test]
fn python_kernel_matches_c_kernel_despite_kills() {
    let test_dir = test_dir_with_mask();
    let kernel = c_kernel(&test_dir);
    for (options, name) in [("--years 5", "ice"), ("--years 5 --albedo 0.3", "constant")] {
        let line = format!("-q -n 4 --domain sea.pbm --merge grid:{name}.c.npy");
        test_dir.dcrun(&line).arg(&kernel).args(options).run().assert_status(0);
        let line = format!("-n 4 --json={name}.jsonl --domain sea.pbm --merge grid:{name}.py.npy");
        let ask = with_python_env(test_dir.dcrun(&line))
            .arg(py_kernel())
            .args(options)
            .args("--checkpoint-every 30");
        let running = ask.start();
        // The first attempt of each of two subtasks is killed once it has a checkpoint.
        for subtask in [0u64, 2] {
            let pid = until("an attempt with a checkpoint", || {
                let spool = test_dir.job_dirs().into_iter().next()?;
                let ckpt = spool.join("ckpt").join(format!("{subtask:08}"));
                std::fs::read_dir(ckpt)
                    .ok()?
                    .flatten()
                    .find(|e| e.path().extension().is_some_and(|x| x == "ckpt"))?;
                let all = EventFile::new(test_dir.path(format!("{name}.jsonl"))).all();
                let started = all.iter().find(|e| e["event"] == "started" && e["subtask"] == subtask)?;
                started["pid"].as_i64()
            });
            dc_integration::process::signal(pid as i32, Signal::SIGKILL);
        }
        let done = running.finish().assert_status(0);
        done.assert_stderr(&["killed by signal 9 (SIGKILL)", "; resumes from step"]);
        let read = |kind: &str| npy::read(&test_dir.path(format!("{name}.{kind}.npy")));
        assert_same(&read("c"), &read("py"));
    }
    test_dir.assert_no_leftovers();
}

#[test]
fn python_kernel_writes_each_cell_index() {
    let test_dir = test_dir_with_mask();
    let ask = test_dir.dcrun("-q --domain sea.pbm --split 17x11 --merge grid:index.npy --fill -1");
    with_python_env(ask)
        .arg(py_kernel())
        .args("--check index --dtype i8 --steps-a-day 1")
        .run()
        .assert_status(0);
    let grid = npy::read(&test_dir.path("index.npy"));
    let wrong = grid.values.iter().enumerate().find(|(at, value)| **value != *at as f64 && **value != -1.0);
    assert_eq!(wrong, None);
    assert!(grid.values.iter().filter(|value| **value >= 0.0).count() > NX * NY / 2);
}

#[test]
fn python_kernel_reports_usage_errors() {
    let test_dir = test_dir_with_mask();
    let run = |options: &str| with_python_env(test_dir.command(py_kernel())).args(options).run();
    run("--years 0").assert_status(2);
    run("--verify").assert_status(2).assert_stderr(&["--verify needs --albedo"]);
    run("--dtype u4").assert_status(2).assert_stderr(&["temperatures are f8 or f4"]);
    run("").assert_status(1).assert_stderr(&["kernel: there is no mask; use dcrun --domain MASK"]);
    run("--domain nowhere.pbm")
        .assert_status(1)
        .assert_stderr(&["kernel: the domain nowhere.pbm cannot be read"]);
    let resume = "--domain sea.pbm --years 1 --steps-a-day 1 --checkpoint-every 100";
    run(resume).assert_status(0);
    // As if it had been interrupted before its result.
    for file in std::fs::read_dir(test_dir.path("dc-spool/result")).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    run(&format!("{resume} --albedo 0.5")).assert_status(1).assert_stderr(&["written with other arguments"]);
}
