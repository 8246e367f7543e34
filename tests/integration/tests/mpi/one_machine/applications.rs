//! Debian's LAMMPS, GROMACS and Quantum ESPRESSO keep their restart files and get their grace. The scripts and inputs
//! are in `applications/`.

use dc_integration::{TestDir, workspace_root};
use std::time::Duration;

fn run(script: &str, program: &str) {
    let test_dir = TestDir::new();
    if test_dir.command("sh").arg("-c").arg(format!("command -v {program}")).run().code() != 0 {
        return dc_test_support::skip!("needs {program}: apt-get install lammps gromacs quantum-espresso");
    }
    let bash = test_dir
        .command("bash")
        .arg(workspace_root().join("tests/integration/tests/mpi/one_machine/applications").join(script));
    print!("{}", bash.start().finish_within(Duration::from_secs(900)).assert_status(0).stdout_text());
    test_dir.assert_no_processes();
}

#[test]
#[ignore = "needs the package lammps; a part of tools/trust"]
fn lammps_keeps_its_files_after_a_killed_rank() {
    run("lammps.sh", "lmp");
}

#[test]
fn gromacs_saves_behind_a_shell() {
    run("gromacs.sh", "gmx_mpi");
}

#[test]
fn quantum_espresso_goes_on_after_a_stop() {
    run("espresso.sh", "pw.x");
}
