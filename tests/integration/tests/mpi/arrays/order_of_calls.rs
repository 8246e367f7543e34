//! A kernel whose calls come in an unusual order gets the right result, or a message.

use super::compile;
use dc_integration::TestDir;
use std::fs;

/// Builds `kernel`, which runs `body` with the step of its state in `s` and one cell in `u`.
fn with_kernel(body: &str) -> Option<TestDir> {
    let dir = TestDir::new();
    let source = format!(
        r#"#include <mpi.h>
        #include <dcarrays.h>
        int main(void) {{
            unsigned char u = 0;
            MPI_Init(0, 0);
            dc_start(MPI_COMM_WORLD, 0, 0);
            dc_array("u", DC_U1, 1, &u, 1);
            uint64_t s = dc_state("u");
            {body}
            dc_finish("");
            return MPI_Finalize();
        }}"#
    );
    dir.write("kernel.c", &source);
    dir.write("a.pbm", "P1 2 1 11");
    compile("mpich", &dir.path("kernel.c"), &dir.path("kernel")).then_some(dir)
}

#[track_caller]
fn run(dir: &TestDir, options: &str, status: i32, said: &str) {
    let command = dir.dcrun(&format!("-n 2 --oversubscribe --domain a.pbm {options} ./kernel"));
    command.env("DC_CHECKPOINT_INTERVAL", "0").run().assert_status(status).assert_stderr(&[said]);
}

#[test]
fn a_snapshot_may_follow_the_last_step() {
    let Some(dir) = with_kernel(r#"while (s < 3) { u++; dc_step(++s, 3); } dc_snapshot("u", 3);"#) else {
        return;
    };
    run(&dir, "--restarts 0 --merge grid:u.raw", 0, "");
    assert_eq!(fs::read(dir.path("u.raw")).unwrap(), [3, 3]);
}

#[test]
fn a_restart_does_not_get_past_a_late_snapshot() {
    let Some(dir) = with_kernel(r#"while (s < 2) { dc_step(++s, 2); dc_snapshot("u", s); }"#) else { return };
    run(&dir, "--restarts 2 --merge grid:u.raw", 1, "call dc_snapshot before dc_step");
}

#[test]
fn a_chain_notices_an_unreported_step_and_a_wrong_file() {
    let Some(dir) = with_kernel("dc_step(s + 5, s + 7);") else { return };
    run(&dir, "--save-state first", 0, "saved as step 5");
    let mut parts =
        Vec::from_iter(fs::read_dir(dir.path("first")).unwrap().map(|entry| entry.unwrap().path()));
    parts.retain(|path| !path.ends_with("dc-state"));
    fs::copy(&parts[0], &parts[1]).unwrap();
    run(&dir, "--start-from first", 1, "is damaged");
}
