//! The Python executor on every back end, and as it is installed. Its tests are in executor/.

use dc_integration::fixtures::python_with;
use dc_integration::installed::{Installed, blocks};
use dc_integration::slurm::{By, Slurm};
use dc_integration::{Ask, Scratch, Small, built, root};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(600);

/// A Python that has cloudpickle.
fn python(place: &Scratch) -> Option<&'static str> {
    let python = python_with("cloudpickle");
    if place.ask(python).words("-c").arg("import cloudpickle").run().code() != 0 {
        dc_test_support::skip!("needs cloudpickle: run tools/deps --for check");
        return None;
    }
    Some(python)
}

fn unittest(place: &Scratch, modules: &str) -> Option<Ask> {
    let path = format!("{0}/spool/capi/python:{0}/tests/integration/tests/executor", root().display());
    let ask = place.ask(python(place)?).words("-m unittest -v").words(modules).env("PYTHONPATH", path);
    // Without compiled modules each worker would take several times as long to start.
    Some(ask.env("PYTHONDONTWRITEBYTECODE", ""))
}

#[test]
fn on_this_machine() {
    let place = Scratch::new();
    let Some(tests) = unittest(&place, "test_calls test_beyond test_scripts") else { return };
    tests.start().finish_within(LONG).ends_with(0);
    place.nothing_runs();
    place.nothing_is_left();
}

#[test]
fn on_a_cluster() {
    let (place, cluster) = (Scratch::new(), Small::start());
    let Some(tests) = unittest(&place, "test_calls test_beyond test_scripts.Ends") else { return };
    let tests = tests.env("DC_CONFIG", cluster.path("dc.toml")).env("NODES", "2");
    tests.start().finish_within(LONG).ends_with(0);
    place.nothing_runs();
}

#[test]
fn the_example_of_the_page_after_make_install() {
    let at = Installed::new();
    let Some(python) = python(&at.place) else { return };
    at.write("example.py", &blocks("dc-python.3", Some("EXAMPLES"))[0].text);
    let line =
        format!("python=$(command -v {python}); PYTHONPATH=../.local/lib/dc/python $python example.py");
    assert_eq!(at.types(&line).out(), "998001 2 55\n");
}

#[test]
#[ignore = "starts a Slurm: run by tools/trust executor"]
fn in_a_slurm_allocation() {
    let Some(python) = python(&Scratch::new()) else { return };
    let Some(slurm) = Slurm::start("the executor", By::Parents, 2, "") else { return };
    // One executor at a time has the allocation.
    let script = format!(
        "export NODES=2 PYTHONPATH=$SOURCE/spool/capi/python:$SOURCE/tests/integration/tests/executor
         salloc -N2 -n4 {python} -m unittest test_beyond"
    );
    slurm.sh(&script).start().finish_within(LONG).ends_with(0);
    slurm.is_clean();
    println!("trust: the executor in a Slurm allocation: 2 nodes");
}

#[test]
#[ignore = "downloads scipy and emcee: run by tools/trust executor"]
fn the_wheel_alone_serves_scipy_and_emcee() {
    let place = Scratch::new();
    place.ask("python3").words("-m venv venv").start().finish_within(LONG).ends_with(0);
    let python = place.path("venv/bin/python");
    let pip = place.ask(&python).words("-m pip install --quiet --no-compile scipy emcee");
    let pip = pip.arg(root().join("python")).env("DCSPOOL_LIBRARY", built("libdcspool.so"));
    // pip's configuration is in the caller's home.
    pip.env("HOME", std::env::var_os("HOME").unwrap_or_default()).start().finish_within(LONG).ends_with(0);
    let tests = place.ask(&python).arg(root().join("tests/integration/tests/python/executor/libraries.py"));
    tests.env("PATH", place.path("venv/bin")).start().finish_within(LONG).ends_with(0);
    place.nothing_runs();
    println!("trust: the executor of the wheel, under unmodified libraries: 2 libraries");
}
