//! The Python executor on every back end, and as it is installed. Its tests are in executor/.

use dc_integration::fixtures::python_with;
use dc_integration::hosts::HostCommand;
use dc_integration::installation::{Installation, man_page_blocks};
use dc_integration::random::count_from_env;
use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::{
    ClusterSpec, OneHostCluster, TestCluster, TestCommand, TestDir, built_path, workspace_root,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

const LONG_DEADLINE: Duration = Duration::from_secs(600);
const LOCAL_MODULES: &str = "test_calls test_beyond test_endings test_scripts test_state";

/// A Python that has cloudpickle.
fn python(test_dir: &TestDir) -> Option<&'static str> {
    let python = python_with("cloudpickle");
    if test_dir.command(python).args("-c").arg("import cloudpickle").run().code() != 0 {
        dc_test_support::skip!("needs cloudpickle: run tools/deps --for check");
        return None;
    }
    Some(python)
}

fn unittest(test_dir: &TestDir, modules: &str) -> Option<TestCommand> {
    Some(unittest_with(test_dir.command(python(test_dir)?), modules))
}

fn unittest_with(python: TestCommand, modules: &str) -> TestCommand {
    let path = format!("{0}/python:{0}/tests/integration/tests/python/executor", workspace_root().display());
    let ask = python.args("-m unittest -v").args(modules).env("PYTHONPATH", path);
    // Without compiled modules each worker would take several times as long to start.
    ask.env("PYTHONDONTWRITEBYTECODE", "")
}

#[test]
fn python_executor_runs_locally() {
    let test_dir = TestDir::new();
    let python = python_with("cloudpickle, numpy");
    if test_dir.command(python).arg("-c").arg("import cloudpickle, numpy").run().code() != 0 {
        return dc_test_support::skip!("needs cloudpickle and numpy: run tools/deps --for check");
    }
    let tests = unittest_with(test_dir.command(python), LOCAL_MODULES);
    tests.start().finish_within(LONG_DEADLINE).assert_status(0);
    test_dir.assert_no_processes();
    test_dir.assert_no_leftovers();
}

#[test]
fn generated_scripts_print_what_a_serial_run_or_a_process_pool_prints() {
    let test_dir = TestDir::new();
    let Some(tests) = unittest(&test_dir, "test_random_scripts") else { return };
    let count = count_from_env("DC_PYTHON_SCRIPTS", 6);
    let tests = tests.env("DC_PYTHON_SCRIPTS", count.to_string());
    let tests = tests.env("DC_TEST_SEED", count_from_env("DC_TEST_SEED", 0).to_string());
    tests.start().finish_within(LONG_DEADLINE + Duration::from_secs(10 * count)).assert_status(0);
    println!("trust: generated Python scripts beside a serial run or a process pool: {count} scripts");
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn python_executor_runs_on_a_cluster() {
    let (test_dir, cluster) = (TestDir::new(), OneHostCluster::start());
    let Some(tests) = unittest(&test_dir, "test_calls test_beyond test_endings test_scripts.Ends") else {
        return;
    };
    let tests = tests.env("DC_CONFIG", cluster.path("dc.toml")).env("NODES", "2");
    tests.start().finish_within(LONG_DEADLINE).assert_status(0);
    test_dir.assert_no_processes();
}

fn script_on<'a>(cluster: &'a TestCluster, python: &Path, script: &str) -> HostCommand<'a> {
    let (root, tests) = (workspace_root(), "tests/integration/tests/python/executor");
    let command = cluster.command(0, python).arg(root.join(tests).join(script));
    command
        .env("PYTHONPATH", root.join("python"))
        .env("PYTHONPYCACHEPREFIX", cluster.net.shared_dir().join("compiled"))
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn the_pool_follows_the_cluster() {
    let python = python_with("cloudpickle, numpy");
    if TestDir::new().command(python).arg("-c").arg("import cloudpickle, numpy").run().code() != 0 {
        return dc_test_support::skip!("needs cloudpickle and numpy: run tools/deps --for check");
    }
    let Some(mut cluster) = TestCluster::start("a pool that grows", ClusterSpec::new(3, 2)) else { return };
    cluster.kill_dcd(2);
    cluster.wait_for_node_state(&[2], "lost");
    let script =
        script_on(&cluster, python.as_ref(), "on_cluster.py").arg(cluster.host(0).private_dir()).start();
    let _ = script.wait_for_stdout("two nodes");
    cluster.start_dcd(2);
    let _ = script.finish_within(LONG_DEADLINE).assert_status(0);
    cluster.assert_clean_shutdown();
}

/// Installs these packages of conda-forge, and returns their Python.
fn conda_python(directory: &Path, packages: &str) -> Option<PathBuf> {
    (!dc_test_support::skip::lacks_programs(&["micromamba"])).then_some(())?;
    let mut create = std::process::Command::new("micromamba");
    create.args(["create", "-q", "-y", "-c", "conda-forge", "-p"]).arg(directory).args(packages.split(' '));
    assert!(create.status().unwrap().success());
    Some(directory.join("bin/python"))
}

#[test]
#[ignore = "downloads two Pythons: run by tools/trust executor"]
fn the_oldest_and_the_newest_python_run_the_executor() {
    for (version, more_modules) in [("python=3.8", ""), ("python>=3.15", "test_newest")] {
        let test_dir = TestDir::new();
        let Some(python) = conda_python(&test_dir.path("conda"), &format!("{version} cloudpickle")) else {
            return;
        };
        let modules = format!("{LOCAL_MODULES} {more_modules}");
        let tests = unittest_with(test_dir.command(python), modules.trim_end());
        tests.start().finish_within(LONG_DEADLINE).assert_status(0);
    }
    println!("trust: the executor on Python 3.8 and the newest: 2 versions");
}

#[test]
#[ignore = "downloads scikit-learn: run by tools/trust executor"]
fn a_grid_search_survives_a_killed_host() {
    let Some(cluster) = TestCluster::start("a grid search", ClusterSpec::new(3, 2)) else { return };
    let shared = cluster.net.shared_dir();
    let Some(python) = conda_python(&shared.join("conda"), "scikit-learn cloudpickle") else { return };
    let script = script_on(&cluster, &python, "grid_search.py").start();
    let has_fitted = |host| shared.join(format!("fit-{}", cluster.host(host).name())).exists();
    let is_everywhere = dc_integration::wait::within(LONG_DEADLINE, || {
        ((0..3).all(has_fitted) || script.status().is_some()).then_some(())
    });
    assert!(is_everywhere.is_some(), "{}", script.diagnostics());
    cluster.host(2).power_off();
    std::fs::write(shared.join("killed"), "").unwrap();
    let _ = script.finish_within(LONG_DEADLINE).assert_status(0);
    println!("trust: scikit-learn's grid search with a killed host: 3 hosts");
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn executor_man_page_example_runs_after_install() {
    let at = Installation::new();
    let Some(python) = python(&at.test_dir) else { return };
    at.write("example.py", &man_page_blocks("dc-python.3", Some("EXAMPLES"))[0].text);
    let line =
        format!("python=$(command -v {python}); PYTHONPATH=../.local/lib/dc/python $python example.py");
    assert_eq!(at.run_ok(&line).stdout_text(), "998001 2 55\n");
}

#[test]
#[ignore = "starts a Slurm: run by tools/trust executor"]
fn python_executor_runs_in_a_slurm_allocation() {
    let Some(python) = python(&TestDir::new()) else { return };
    let Some(slurm) = SlurmCluster::start("the executor", SlurmProctrack::Parents, 2, "") else { return };
    // One executor at a time has the allocation.
    let script = format!(
        "export NODES=2 PYTHONPATH=$SOURCE/python:$SOURCE/tests/integration/tests/python/executor
         salloc -N2 -n4 {python} -m unittest test_beyond"
    );
    slurm.sh(&script).start().finish_within(LONG_DEADLINE).assert_status(0);
    slurm.assert_clean();
    println!("trust: the executor in a Slurm allocation: 2 nodes");
}

#[test]
#[ignore = "downloads scipy and emcee: run by tools/trust executor"]
fn the_wheel_alone_serves_scipy_and_emcee() {
    let test_dir = TestDir::new();
    test_dir.command("python3").args("-m venv venv").start().finish_within(LONG_DEADLINE).assert_status(0);
    let python = test_dir.path("venv/bin/python");
    let pip = test_dir.command(&python).args("-m pip install --quiet --no-compile scipy emcee");
    let pip = pip.arg(workspace_root().join("python")).env("DCSPOOL_LIBRARY", built_path("libdcspool.so"));
    // pip's configuration is in the caller's home.
    pip.env("HOME", std::env::var_os("HOME").unwrap_or_default())
        .start()
        .finish_within(LONG_DEADLINE)
        .assert_status(0);
    let tests = test_dir
        .command(&python)
        .arg(workspace_root().join("tests/integration/tests/python/executor/libraries.py"));
    tests.env("PATH", test_dir.path("venv/bin")).start().finish_within(LONG_DEADLINE).assert_status(0);
    test_dir.assert_no_processes();
    println!("trust: the executor of the wheel, under unmodified libraries: 2 libraries");
}
