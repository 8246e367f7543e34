//! A kernel whose calls come in an unusual order gets the right result, or a message.

use super::compile;
use dc_integration::TestDir;
use std::fs;

/// Builds `kernel`, which runs `body` with the step of its state in `s` and one cell in `u`.
fn with_kernel(body: &str) -> Option<TestDir> {
    let dir = TestDir::new();
    let source = format!(
        r#"#define _DEFAULT_SOURCE
        #include <mpi.h>
        #include <dcarrays.h>
        #include <signal.h>
        #include <stdio.h>
        #include <unistd.h>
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
    run(&dir, "--restarts 0 --fill 0 --merge grid:u.raw", 0, "");
    assert_eq!(fs::read(dir.path("u.raw")).unwrap(), [3, 3]);
}

#[test]
fn a_restart_does_not_get_past_a_late_snapshot() {
    let Some(dir) = with_kernel(r#"while (s < 2) { dc_step(++s, 2); dc_snapshot("u", s); }"#) else { return };
    run(&dir, "--restarts 2 --fill 0 --merge grid:u.raw", 1, "call dc_snapshot before dc_step");
}

#[test]
fn a_chain_notices_an_unreported_step_and_a_wrong_file() {
    let Some(dir) = with_kernel("dc_step(s + 5, s + 7);") else { return };
    run(&dir, "--restarts 0 --save-state first", 1, "would be saved as step 5");
    let Some(dir) = with_kernel("dc_step(s + 5, s + 5);") else { return };
    run(&dir, "--save-state first", 0, "");
    let mut parts =
        Vec::from_iter(fs::read_dir(dir.path("first")).unwrap().map(|entry| entry.unwrap().path()));
    parts.retain(|path| !path.ends_with("dc-state"));
    fs::copy(&parts[0], &parts[1]).unwrap();
    run(&dir, "--start-from first", 1, "is damaged");
}

#[test]
fn only_a_job_that_succeeds_replaces_the_saved_state() {
    let body = r#"if (dc_rank() == 0) printf("from %d\n", (int)s);
        dc_step(s + 1, s + 1);
        dc_finish("u");
        MPI_Finalize();
        return dc_rank() == 1 && access("fail", F_OK) == 0;"#;
    let Some(dir) = with_kernel(body) else { return };
    let assert_saved_step = |step: u32| {
        let next = dir
            .dcrun("-q -n 2 --oversubscribe --domain a.pbm --start-from state ./kernel")
            .run()
            .assert_status(0);
        assert_eq!(next.stdout_text(), format!("from {step}\n"));
    };
    run(&dir, "--save-state first", 0, "");
    run(&dir, "--save-state state", 0, "");
    let second = "--restarts 0 --start-from first --save-state state";
    dir.write("fail", "");
    run(&dir, second, 1, "");
    fs::remove_file(dir.path("fail")).unwrap();
    assert_saved_step(1);
    run(&dir, &format!("{second} --merge exec:false"), 1, "");
    assert_saved_step(1);
    run(&dir, &format!("{second} --fill 0 --merge grid:u.raw"), 0, "");
    assert_saved_step(2);
    assert_eq!(fs::read_dir(dir.path("state")).unwrap().count(), 3, "dc-state, and a piece for each rank");
}

#[test]
fn a_state_is_refused_on_other_coordinates() {
    let Some(dir) = with_kernel("dc_step(s + 1, s + 1);") else { return };
    for (name, west) in [("first", 10), ("same", 10), ("moved", 11)] {
        dir.write(
            &format!("{name}.asc"),
            format!("ncols 2\nnrows 1\nxllcorner {west}\nyllcorner 0\ncellsize 1\n1 1\n"),
        );
    }
    let run_on = |options: &str| {
        dir.dcrun(&format!("-n 2 --oversubscribe --restarts 0 --domain {options} ./kernel")).run()
    };
    run_on("first.asc --save-state state").assert_status(0);
    run_on("same.asc --start-from state").assert_status(0);
    run_on("moved.asc --start-from state").assert_status(1).assert_stderr(&["other coordinates"]);
}

#[test]
fn a_kernel_that_is_stopped_saves_at_its_next_step() {
    let body = r#"if (s > 0) { dc_finish(""); return MPI_Finalize(); }
        if (access("began", F_OK) == 0) return 3;
        for (;;) {
            dc_step(++s, 1000000);
            if (s == 2) fclose(fopen("began", "w"));
            usleep(20000);
        }"#;
    let Some(dir) = with_kernel(body) else { return };
    let command = dir.dcrun("-n 2 --oversubscribe --domain a.pbm --restarts 0 --spool job ./kernel");
    let running = command.env("DC_CHECKPOINT_INTERVAL", "600").start();
    dc_integration::until("two steps", || dir.path("began").exists().then_some(()));
    // The time limit ends a job in the same way, and could come before these steps.
    running.signal(nix::sys::signal::Signal::SIGTERM);
    running.finish().assert_status(143);
    dir.dcrun("--resume job").run().assert_status(0);
}

#[test]
fn ranks_may_list_their_arrays_in_different_orders() {
    let body = r#"unsigned char v = 0;
        dc_array("v", DC_U1, 1, &v, 1);
        dc_exchange("u v");
        dc_exchange(dc_rank() == s ? "u v" : "v u");
        dc_snapshot("v u", 1);
        dc_snapshot("u v", 2);"#;
    let Some(dir) = with_kernel(body) else { return };
    run(&dir, "--restarts 0", 0, "");
}

#[test]
fn a_job_with_a_damaged_snapshot_finishes_once_the_user_gives_that_up() {
    let body = r#"u++; dc_snapshot("u", s + 1); dc_step(s + 1, 3); if (s < 2) { MPI_Finalize(); return 3; }"#;
    let job = "--continue job --restarts 0 --fill 0 --merge grid:u.raw";
    for is_short in [true, false] {
        let Some(dir) = with_kernel(body) else { return };
        run(&dir, job, 3, "");
        run(&dir, job, 3, "");
        let path = dir.path("job/arrays/snapshots-1-1");
        let mut bytes = fs::read(&path).unwrap();
        let last = bytes.pop().unwrap();
        if !is_short {
            bytes.push(!last);
        }
        fs::write(path, bytes).unwrap();
        run(&dir, job, 1, if is_short { "dc_state: " } else { "job/arrays/snapshots-omit-1" });
        dir.write("job/arrays/snapshots-omit-1", "");
        run(&dir, job, 0, "steps 1 to 1 are left out");
        assert_eq!(fs::read(dir.path("u.raw")).unwrap(), [2, 3, 2, 3]);
    }
}

#[test]
fn a_second_program_cannot_take_the_checkpoints_of_the_first() {
    let Some(dir) = with_kernel("dc_step(s + 1, 9);") else { return };
    // A rank of MPICH cannot start a second MPI program.
    if !compile("openmpi", &dir.path("kernel.c"), &dir.path("kernel")) {
        return;
    }
    dir.write_script("twice", "$1 && $1");
    run(&dir, "--restarts 0 --mpi=native ./twice", 1, "give each a dcrun of its own");
}

#[test]
fn a_resume_tries_the_checkpoints_from_which_restarts_have_failed() {
    let body = r#"if (s == 0) { dc_step(1, 9); dc_step(2, 9); }
        if (s != 2 || access("mended", F_OK) != 0) { MPI_Barrier(MPI_COMM_WORLD); raise(SIGKILL); }"#;
    let Some(dir) = with_kernel(body) else { return };
    let job = "--continue job --restarts 4";
    run(&dir, job, 137, "a checkpoint before");
    dir.write("mended", "");
    run(&dir, job, 0, "");
}

#[test]
fn a_kernel_that_ignores_its_chain_fails_by_itself() {
    let Some(dir) = with_kernel("dc_step(s + 1, 1); return MPI_Finalize();") else { return };
    run(&dir, "--restarts 0 --save-state first", 1, "--save-state needs dc_finish");
}

#[test]
fn ranks_that_exchange_different_arrays_save_nothing() {
    for (earlier_exchanges, step) in [(0, ""), (70, ""), (70, "dc_step(1, 2); return MPI_Finalize();")] {
        let body = format!(
            r#"unsigned char v = 0; dc_array("v", DC_U1, 1, &v, 1);
            while (++s <= {earlier_exchanges}) {{ dc_exchange("u"); }}
            dc_exchange(dc_rank() ? "u" : "v"); {step}"#
        );
        let Some(dir) = with_kernel(&body) else { return };
        run(&dir, "--restarts 0", 1, "the ranks differ in the arrays");
    }
}
