//! `dc_next` under dcrun, from C, Fortran and Python.
#![allow(clippy::unwrap_used)]

use crate::build::{good, library, source};
use dc_integration::{Finished, Scratch};
use std::fs;
use std::process::Command;

const TABLE: &str = "name,cells,x\na,50,p\nb,40,q\nc,30,r\nd,20,s\ne,10,t\n";

/// A directory with the program `k`, and a table of five subtasks.
fn with_kernel(compiler: &str, sources: &[&str]) -> Scratch {
    let place = Scratch::new();
    let mut command = Command::new(compiler);
    command
        .current_dir(place.path(""))
        .args(["-Wall", "-Werror", "-o", "k", "-I"])
        .arg(source().join("include"));
    command.args(sources.iter().map(|name| source().join(name))).arg(library().join("libdcspool.a"));
    good(command.args(["-lm", "-lpthread", "-ldl"]).args(dc_test_support::fast_linker()));
    place.write("list.csv", TABLE);
    place
}

fn in_c() -> Scratch {
    with_kernel("gcc", &["tests/next.c"])
}

/// Runs the table of subtasks on one rank.
fn run(place: &Scratch, fault: &str, line: &str) -> Finished {
    place.dcrun(&format!("-n 1 --subtasks list.csv {line}")).env("FAULT", fault).run()
}

/// The subtasks of each process, as in "0 1 | 2".
fn by_process(out: &str) -> String {
    let mut lines: Vec<Vec<&str>> = out.lines().map(|line| line.split(' ').collect()).collect();
    lines.sort();
    let same = lines.chunk_by(|a, b| a.last() == b.last());
    same.map(|lines| lines.iter().map(|words| words[0]).collect::<Vec<_>>().join(" "))
        .collect::<Vec<_>>()
        .join(" | ")
}

#[test]
fn one_process_takes_all_subtasks() {
    let place = in_c();
    let by_hand = place.ask(place.path("k")).run().ends_with(0);
    assert_eq!(by_process(&by_hand.out()), "0");

    let ended = run(&place, "", "--merge concat:all ./k").ends_with(0);
    assert_eq!(by_process(&ended.out()), "0 1 2 3 4");
    assert!(ended.out().contains("3 3 step=0 x=s "), "{}", ended.out());
    assert_eq!(ended.err().matches("after the loop").count(), 1);
    assert_eq!(fs::read(place.path("all")).unwrap(), [50, 40, 30, 20, 10].map(u64::to_le_bytes).concat());

    run(&place, "", "-o out.%T ./k").ends_with(0);
    let own = |subtask: u32| fs::read_to_string(place.path(format!("out.{subtask}"))).unwrap();
    assert!(own(3).starts_with("3 3 ") && own(3).lines().count() == 1, "{}", own(3));
    assert!(own(4).contains("after the loop"));

    let ended = run(&place, "print", "--result stdout --merge concat:- ./k").ends_with(0);
    assert_eq!(by_process(&ended.out()), "0 1 2 3 4");
    assert!(ended.out().starts_with("0 0 "));

    // Subtasks this short are sent ahead, and there is a rank for each.
    let ended = place.dcrun("-n 500 ./k").env("FAULT", "print").run().ends_with(0);
    assert_eq!(ended.out().lines().count(), 500);
    assert!(
        ended.err().matches("after the loop").count() <= std::thread::available_parallelism().unwrap().get()
    );

    let ended = run(&place, "", "--mpi=native --merge concat:all ./k").ends_with(0);
    assert_eq!(by_process(&ended.out()), "0 1 2 3 4");
    assert!(ended.out().contains("3 3 "));
    assert_eq!(fs::read(place.path("all")).unwrap().len(), 40);
    place.nothing_runs();
    place.nothing_is_left();
}

#[test]
fn a_failure_is_the_current_subtasks_alone() {
    let place = in_c();
    let ended = run(&place, "crash", "./k").ends_with(0);
    assert_eq!(by_process(&ended.out()), "0 1 | 2 3 4");
    assert!(ended.out().contains("2 2 step=7 ") && ended.out().contains("3 3 step=0 "), "{}", ended.out());

    let ended = run(&place, "hang", "--subtask-time 0:01 --restarts 0 --keep-going ./k");
    assert_ne!(ended.code(), 0);
    assert_eq!(by_process(&ended.out()), "0 1 | 3 4");

    // The status after the loop is the last subtask's.
    run(&place, "late", "./k").ends_with(4).says(&["subtask 4"]);

    // Attempts after a resume are taken over too, each with its own checkpoint.
    place.write("list.csv", "name,cells\na,50\nb,40\nc,30\nd,20\ne,10\n");
    run(&place, "exit", "--spool job --restarts 0 ./k").ends_with(3);
    let ended = place.dcrun("--resume job").run().ends_with(0);
    assert_eq!(by_process(&ended.out()), "2 3 4");
    assert!(ended.out().contains("2 2 step=7 ") && ended.out().contains("3 3 step=0 "), "{}", ended.out());
    place.nothing_runs();
}

#[test]
fn a_subtask_that_cannot_be_taken_over_gets_a_process() {
    let place = in_c();
    let check = |fault, line: &str, expected: &str, why: &str| {
        let ended = run(&place, fault, line).ends_with(0);
        assert_eq!(by_process(&ended.out()), expected, "{line}");
        assert_eq!(ended.err().matches(why).count(), 1, "{}", ended.err());
    };
    let each = "0 | 1 | 2 | 3 | 4";
    check("", &place.script("exec", "exec ./k").to_string_lossy(), "0 1 2 3 4", "after the loop");
    let (wrapper, merged) =
        (place.script("wrapper", "./k; true"), place.script("merged", "exec ./k 2>/dev/null"));
    let (wrapper, merged) = (wrapper.to_string_lossy(), merged.to_string_lossy());
    check("", &wrapper, each, "end a wrapper script with `exec KERNEL`");
    check("", &merged, each, "streams are redirected");
    check("copy", "./k", "0 1 2 | 3 4", "has a copy of its standard output");
    check("", "-i list.csv ./k", each, "it has a standard input");
    let ended = place.dcrun("-n 1 -i 2 --subtasks list.csv ./k").run_with(b"input\n").ends_with(0);
    assert_eq!(by_process(&ended.out()), "0 1 | 2 3 4");
    assert!(!ended.err().contains("dc_next"), "{}", ended.err());
    place.write("list.csv", "name,cells,args\na,50,1\nb,40,1\nc,30,2\nd,20,2\ne,10,2\n");
    check("", "./k", "0 1 | 2 3 4", "it has other arguments");
    place.write("list.csv", "name,cells,mem\na,50,64M\nb,40,64M\nc,30,64M\nd,20,80M\ne,10,80M\n");
    assert_eq!(by_process(&run(&place, "", "./k").ends_with(0).out()), "0 1 2 | 3 4");
}

#[test]
fn from_fortran() {
    if Command::new("gfortran").arg("--version").output().is_err() {
        dc_test_support::skip!("dc_next in Fortran, for want of gfortran");
        return;
    }
    let place = with_kernel("gfortran", &["include/dcspool.f90", "tests/next.f90"]);
    // Fortran buffers what it writes to a file.
    run(&place, "", "-o out.%T ./k").ends_with(0);
    for subtask in 0..5 {
        let out = fs::read_to_string(place.path(format!("out.{subtask}"))).unwrap();
        assert_eq!(out, format!("{subtask} {}\n", subtask + 1));
    }
}

#[test]
fn from_python() {
    let place = Scratch::new();
    place.write("list.csv", TABLE);
    let kernel = "import os, dcspool\n\
        while dcspool.next():\n    \
            assert dcspool.subtask() != 2\n    \
            print(dcspool.subtask(), os.environ['DC_PARAM_X'], os.getpid())\n";
    place.write("k.py", kernel);
    let ask = place.dcrun("-n 1 --keep-going --subtasks list.csv -o out.%T python3 -B k.py");
    ask.env("DC_LIB", library()).env("PYTHONPATH", source().join("python")).run().ends_with(1);
    let out = [0, 1, 3, 4].map(|subtask| fs::read_to_string(place.path(format!("out.{subtask}"))).unwrap());
    let out = out.concat();
    assert_eq!(by_process(&out), "0 1 | 3 4");
    assert!(out.contains("1 q ") && out.contains("4 t "), "{out}");
}
