//! `dc_next` under dcrun, from C, Fortran and Python.

use crate::build::{crate_dir, library, run_ok};
use dc_integration::{FinishedCommand, TestDir};
use std::fs;
use std::process::Command;

const TABLE: &str = "name,cells,x\na,50,p\nb,40,q\nc,30,r\nd,20,s\ne,10,t\n";

/// A directory with the program `k`, and a table of five subtasks.
fn with_kernel(compiler: &str, sources: &[&str]) -> TestDir {
    let scratch = TestDir::new();
    let mut command = Command::new(compiler);
    command
        .current_dir(scratch.path(""))
        .args(["-Wall", "-Werror", "-o", "k", "-I"])
        .arg(crate_dir().join("include"));
    command.args(sources.iter().map(|name| crate_dir().join(name))).arg(library().join("libdcspool.a"));
    run_ok(command.args(["-lm", "-lpthread", "-ldl"]).args(dc_test_support::fast_linker()));
    scratch.write("list.csv", TABLE);
    scratch
}

fn with_c_kernel() -> TestDir {
    with_kernel("gcc", &["tests/next.c"])
}

/// Runs the table of subtasks on one rank.
fn run(scratch: &TestDir, fault: &str, line: &str) -> FinishedCommand {
    scratch.dcrun(&format!("-n 1 --subtasks list.csv {line}")).env("FAULT", fault).run()
}

/// The subtasks of each process, as in "0 1 | 2".
fn subtasks_by_process(out: &str) -> String {
    let mut lines: Vec<Vec<&str>> = out.lines().map(|line| line.split(' ').collect()).collect();
    lines.sort();
    let same = lines.chunk_by(|a, b| a.last() == b.last());
    same.map(|lines| lines.iter().map(|words| words[0]).collect::<Vec<_>>().join(" "))
        .collect::<Vec<_>>()
        .join(" | ")
}

#[test]
fn one_process_takes_all_subtasks() {
    let scratch = with_c_kernel();
    let standalone = scratch.command(scratch.path("k")).run().assert_status(0);
    assert_eq!(subtasks_by_process(&standalone.stdout_text()), "0");

    let ended = run(&scratch, "", "--merge concat:all ./k").assert_status(0);
    assert_eq!(subtasks_by_process(&ended.stdout_text()), "0 1 2 3 4");
    assert!(ended.stdout_text().contains("3 3 step=0 x=s "), "{}", ended.stdout_text());
    assert_eq!(ended.stderr_text().matches("after the loop").count(), 1);
    assert_eq!(fs::read(scratch.path("all")).unwrap(), [50, 40, 30, 20, 10].map(u64::to_le_bytes).concat());

    run(&scratch, "", "-o out.%T --merge concat:all ./k").assert_status(0);
    let own = |subtask: u32| fs::read_to_string(scratch.path(format!("out.{subtask}"))).unwrap();
    assert!(own(3).starts_with("3 3 ") && own(3).lines().count() == 1, "{}", own(3));
    assert!(own(4).contains("after the loop"));

    let ended = run(&scratch, "print", "--result stdout --merge concat:- ./k").assert_status(0);
    assert_eq!(subtasks_by_process(&ended.stdout_text()), "0 1 2 3 4");
    assert!(ended.stdout_text().starts_with("0 0 "));

    // Subtasks this short are sent ahead, and there is a rank for each.
    let ended = scratch.dcrun("-n 500 ./k").env("FAULT", "print").run().assert_status(0);
    assert_eq!(ended.stdout_text().lines().count(), 500);
    assert!(
        ended.stderr_text().matches("after the loop").count()
            <= std::thread::available_parallelism().unwrap().get()
    );

    let ended = run(&scratch, "", "--mpi=native --merge concat:all ./k").assert_status(0);
    assert_eq!(subtasks_by_process(&ended.stdout_text()), "0 1 2 3 4");
    assert!(ended.stdout_text().contains("3 3 "));
    assert_eq!(fs::read(scratch.path("all")).unwrap().len(), 40);
    scratch.assert_no_processes();
    scratch.assert_no_leftovers();
}

#[test]
fn failure_affects_only_the_current_subtask() {
    let scratch = with_c_kernel();
    let ended = run(&scratch, "crash", "./k").assert_status(0);
    assert_eq!(subtasks_by_process(&ended.stdout_text()), "0 1 | 2 3 4");
    assert!(
        ended.stdout_text().contains("2 2 step=7 ") && ended.stdout_text().contains("3 3 step=0 "),
        "{}",
        ended.stdout_text()
    );

    let ended = run(&scratch, "hang", "--subtask-time 0:01 --restarts 0 --keep-going ./k");
    assert_ne!(ended.code(), 0);
    assert_eq!(subtasks_by_process(&ended.stdout_text()), "0 1 | 3 4");

    // The status after the loop is the last subtask's.
    run(&scratch, "late", "./k").assert_status(4).assert_stderr(&["subtask 4"]);

    // Attempts after a resume are taken over too, each with its own checkpoint.
    scratch.write("list.csv", "name,cells\na,50\nb,40\nc,30\nd,20\ne,10\n");
    run(&scratch, "exit", "--spool job --restarts 0 ./k").assert_status(3);
    let ended = scratch.dcrun("--resume job").run().assert_status(0);
    assert_eq!(subtasks_by_process(&ended.stdout_text()), "2 3 4");
    assert!(
        ended.stdout_text().contains("2 2 step=7 ") && ended.stdout_text().contains("3 3 step=0 "),
        "{}",
        ended.stdout_text()
    );
    scratch.assert_no_processes();
}

#[test]
fn incompatible_subtask_gets_a_new_process() {
    let scratch = with_c_kernel();
    let check = |fault, line: &str, expected: &str, why: &str| {
        let ended = run(&scratch, fault, line).assert_status(0);
        assert_eq!(subtasks_by_process(&ended.stdout_text()), expected, "{line}");
        assert_eq!(ended.stderr_text().matches(why).count(), 1, "{}", ended.stderr_text());
    };
    let each = "0 | 1 | 2 | 3 | 4";
    check("", &scratch.write_script("exec", "exec ./k").to_string_lossy(), "0 1 2 3 4", "after the loop");
    let (wrapper, merged) = (
        scratch.write_script("wrapper", "./k; true"),
        scratch.write_script("merged", "exec ./k 2>/dev/null"),
    );
    let (wrapper, merged) = (wrapper.to_string_lossy(), merged.to_string_lossy());
    check("", &wrapper, each, "end a wrapper script with `exec KERNEL`");
    check("", &merged, each, "streams are redirected");
    check("copy", "./k", "0 1 2 | 3 4", "has a copy of its standard output");
    check("", "-i list.csv ./k", each, "it has a standard input");
    let ended =
        scratch.dcrun("-n 1 -i 2 --subtasks list.csv ./k").run_with_stdin(b"input\n").assert_status(0);
    assert_eq!(subtasks_by_process(&ended.stdout_text()), "0 1 | 2 3 4");
    assert!(!ended.stderr_text().contains("dc_next"), "{}", ended.stderr_text());
    scratch.write("list.csv", "name,cells,args\na,50,1\nb,40,1\nc,30,2\nd,20,2\ne,10,2\n");
    check("", "./k", "0 1 | 2 3 4", "it has other arguments");
    scratch.write("list.csv", "name,cells,mem\na,50,64M\nb,40,64M\nc,30,64M\nd,20,80M\ne,10,80M\n");
    assert_eq!(subtasks_by_process(&run(&scratch, "", "./k").assert_status(0).stdout_text()), "0 1 2 | 3 4");
}

#[test]
fn dc_next_works_from_fortran() {
    if Command::new("gfortran").arg("--version").output().is_err() {
        dc_test_support::skip!("dc_next in Fortran, for want of gfortran");
        return;
    }
    let scratch = with_kernel("gfortran", &["include/dcspool.f90", "tests/next.f90"]);
    // Fortran buffers what it writes to a file.
    run(&scratch, "", "-o out.%T ./k").assert_status(0);
    for subtask in 0..5 {
        let out = fs::read_to_string(scratch.path(format!("out.{subtask}"))).unwrap();
        assert_eq!(out, format!("{subtask} {}\n", subtask + 1));
    }
}

#[test]
fn dc_next_works_from_python() {
    let scratch = TestDir::new();
    scratch.write("list.csv", TABLE);
    let kernel = "import os, dcspool\n\
        while dcspool.next():\n    \
            assert dcspool.subtask() != 2\n    \
            print(dcspool.subtask(), os.environ['DC_PARAM_X'], os.getpid())\n";
    scratch.write("k.py", kernel);
    let ask = scratch.dcrun("-n 1 --keep-going --subtasks list.csv -o out.%T python3 -B k.py");
    ask.env("DC_LIB", library()).env("PYTHONPATH", crate_dir().join("../../python")).run().assert_status(1);
    let out = [0, 1, 3, 4].map(|subtask| fs::read_to_string(scratch.path(format!("out.{subtask}"))).unwrap());
    let out = out.concat();
    assert_eq!(subtasks_by_process(&out), "0 1 | 3 4");
    assert!(out.contains("1 q ") && out.contains("4 t "), "{out}");
}
