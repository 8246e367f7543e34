//! Learned costs of kernels: predictions for blocks whose costs differ a hundredfold, reports, and that
//! failures of this never affect a job. No assertion depends on the machine's speed.

use dc_integration::command::FinishedCommand;
use dc_integration::events::parse_events;
use dc_integration::{TestDir, fixture, only_event};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// From 100 to 10,000 cells, in no order.
const CELLS: [u64; 9] = [700, 100, 10_000, 3000, 200, 1400, 400, 5000, 2000];

fn write_list(test_dir: &TestDir) {
    let lines = CELLS.iter().enumerate().map(|(i, cells)| format!("part-{i} {cells}\n"));
    test_dir.write("list", lines.collect::<String>());
}

fn run(test_dir: &TestDir, options: &str) -> FinishedCommand {
    test_dir.dcrun(&format!("--subtasks list -n 2 --json=events {options}")).arg(fixture("spin")).run()
}

fn events(test_dir: &TestDir) -> Vec<Value> {
    parse_events(&fs::read_to_string(test_dir.path("events")).unwrap())
}

fn plan(test_dir: &TestDir, more: &[&str]) -> Vec<Value> {
    let mut ask = test_dir.dcrun("--subtasks list -n 2 --plan --json").arg(fixture("spin"));
    for arg in more {
        ask = ask.arg(arg);
    }
    parse_events(&ask.run().assert_status(0).stdout_text())
}

fn ns(event: &Value, field: &str) -> u64 {
    event[field].as_u64().unwrap_or_else(|| panic!("{field} of {event}"))
}

/// Runs of equal subtasks measure seconds per subtask; runs over a domain measure seconds per cell.
#[test]
fn times_of_equal_subtasks_do_not_predict_cell_costs() {
    let test_dir = TestDir::new();
    test_dir.write("mask.pbm", "P1\n60 60\n".to_owned() + &"1 ".repeat(3600));
    // Long enough for its time to be recorded.
    test_dir.write_script("k", "i=0; while [ $i -lt 300000 ]; do i=$((i + 1)); done");
    test_dir.dcrun("-n 2 ./k").run().assert_status(0);
    let planned = |work: &str| {
        let planned = parse_events(
            &test_dir.dcrun(&format!("{work} --plan --json ./k")).run().assert_status(0).stdout_text(),
        );
        only_event(&planned, "plan")["predicted"].clone()
    };
    assert_eq!(planned("-n 2")["source"], "same");
    assert!(planned("--domain mask.pbm --split 4").is_null());
}

#[test]
fn blocks_that_differ_a_hundredfold_are_predicted() {
    let test_dir = TestDir::new();
    write_list(&test_dir);
    let before = plan(&test_dir, &[]);
    assert!(
        only_event(&before, "plan")["predicted"].is_null(),
        "of a kernel not seen before cells are all there is"
    );

    run(&test_dir, "").assert_status(0);
    let first = events(&test_dir);
    assert!(only_event(&first, "report")["predicted_ns"].is_null());
    let ran_ns: u64 = first.iter().filter(|event| event["event"] == "ended").map(|e| ns(e, "ran_ns")).sum();

    let after = plan(&test_dir, &[]);
    let predicted = &only_event(&after, "plan")["predicted"];
    assert_eq!(predicted["source"], "same");
    assert_eq!(predicted["observations"].as_u64(), Some(CELLS.len() as u64));
    let core_ns = ns(predicted, "core_ns");
    assert_eq!(core_ns, ran_ns, "each subtask is expected to take what it took");

    run(&test_dir, "").assert_status(0);
    let second = events(&test_dir);
    let report = only_event(&second, "report");
    assert_eq!(report["predicted_ns"], predicted["makespan_ns"], "what the plan said");
    assert!(ns(report, "wall_ns") > 0);
    // A rank's wall time is at least its CPU time; the rest is the machine's load.
    let cpu_ns: u64 =
        test_dir.logged("cpu").iter().skip(CELLS.len()).map(|line| line[4].parse::<u64>().unwrap()).sum();
    assert!(core_ns >= cpu_ns / 2, "predicted {core_ns} ns, computed {cpu_ns} ns");
    println!(
        "predicted {} ns to the end, took {}; predicted {core_ns} ns of cores, computed {cpu_ns}",
        predicted["makespan_ns"], report["wall_ns"]
    );

    // Other arguments may mean other work: the plan says which runs its times come from.
    let other = plan(&test_dir, &["--other"]);
    assert_eq!(only_event(&other, "plan")["predicted"]["source"], "other_arguments");
    let text = test_dir
        .dcrun("--subtasks list -n 2 --plan")
        .arg(fixture("spin"))
        .run()
        .assert_status(0)
        .stdout_text();
    assert!(
        text.contains("predicted ")
            && text.contains("core-hours")
            && text.contains("subtasks of this kernel"),
        "{text}"
    );
    let short =
        test_dir.dcrun("--subtasks list -n 2").env("SLURM_JOB_END_TIME", "1").arg(fixture("spin")).run();
    short.assert_status(0).assert_stderr_line(&["predicted to take", "the end of the Slurm job"]);
}

#[test]
fn job_report_is_printed_and_can_be_reprinted() {
    let test_dir = TestDir::new();
    write_list(&test_dir);
    let done = test_dir
        .dcrun("--subtasks list -n 2 --restarts 1 --keep --spool job --json=events")
        .env("FAILS", "2")
        .arg(fixture("spin"))
        .run()
        .assert_status(0);
    for word in ["took ", "balance ", "efficiency ", "core-hours", "work lost", "slowest: subtask "] {
        assert!(done.stderr_text().contains(word), "{word}: {done}");
    }
    let all = events(&test_dir);
    let report = only_event(&all, "report");
    assert_eq!(all.last().unwrap()["event"], "end", "the report comes before the end");
    assert_eq!(report["restarts"], 1);
    assert_eq!(report["attempts_lost"], 1);
    assert_eq!(report["done"].as_u64(), Some(CELLS.len() as u64));
    let failed = all.iter().find(|e| e["event"] == "ended" && e["status"] == 137).unwrap();
    assert_eq!(report["lost_ns"], failed["ran_ns"], "there was no checkpoint to keep any of it");
    let efficiency = report["efficiency"].as_f64().unwrap();
    assert!(efficiency > 0.0 && efficiency <= 1.0, "{report}");

    let again = parse_events(&test_dir.dcrun("--report job --json").run().assert_status(0).stdout_text());
    let mut same = report.clone();
    same.as_object_mut().unwrap().remove("t_ns");
    assert!(again[0]["job"]["command"].is_string(), "{again:?}");
    same["job"] = again[0]["job"].clone();
    assert_eq!(again, [same]);
    let lines = test_dir.dcrun("--report job").run().assert_status(0).stdout_text();
    assert_eq!(lines.lines().next(), Some("done, 9 subtasks"));
    assert!(lines.contains("\nCPU: "), "{lines}");
    for line in lines.lines().skip(1).take_while(|line| !line.starts_with("CPU: ")) {
        assert!(done.stderr_text().contains(&format!("dcrun: {line}\n")), "{line}: {done}");
    }
    // The report changes nothing: dcspool can still verify the job.
    test_dir.dcspool("verify job").run().assert_status(0);
}

#[test]
fn report_covers_running_and_failed_jobs() {
    let test_dir = TestDir::new();
    test_dir.write("list", "first 10\nsecond 5\n");
    let script = r#"test "$DC_SUBTASK" = 0 && exit 0; echo wait >>"$NOTES"; while test ! -e go; do sleep 0.05; done; exit 9"#;
    let running = test_dir.dcrun("--subtasks list -n 1 --spool job").shell_kernel(script).start();
    let _ = test_dir.wait_for_logged("wait", 1);
    let report = || test_dir.dcrun("--report job --json").run();
    let found = dc_integration::wait::until("a report of what has ended", || {
        Some(report()).filter(|done| done.stdout_text().contains("\"done\""))
    });
    assert_eq!(only_event(&parse_events(&found.stdout_text()), "report")["done"], 1);
    test_dir.write("go", "");
    running.finish().assert_status(9);
    let all = parse_events(&report().assert_status(0).stdout_text());
    assert_eq!(only_event(&all, "report")["attempts_lost"], 1);
}

#[test]
fn report_of_missing_job_fails() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("--report nowhere").run().assert_status(125);
    assert!(done.stderr_text().contains("--keep"), "{done}");
    fs::create_dir(test_dir.path("empty")).unwrap();
    test_dir.dcrun("--report empty").run().assert_status(125);
    test_dir.dcrun("--report empty --plan").run().assert_status(125);
}

#[test]
fn broken_cost_files_never_fail_a_job() {
    let test_dir = TestDir::new();
    write_list(&test_dir);
    run(&test_dir, "").assert_status(0);
    let costs = test_dir.state_dir().join("dc/cost");
    // Damaged files are reported by the plan, and replaced by the next run.
    for file in fs::read_dir(&costs).unwrap().map(|e| e.unwrap().path()) {
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        fs::write(&file, "rubbish").unwrap();
    }
    let done = test_dir.dcrun("--subtasks list -n 2 --plan").arg(fixture("spin")).run().assert_status(0);
    assert!(
        done.stderr_text().contains("no time is predicted") && done.stderr_text().contains("damaged"),
        "{done}"
    );
    run(&test_dir, "").assert_status(0);
    assert!(!only_event(&plan(&test_dir, &[]), "plan")["predicted"].is_null());

    // Put a file where the directory should be.
    fs::remove_dir_all(&costs).unwrap();
    fs::write(&costs, "").unwrap();
    let done = run(&test_dir, "-v").assert_status(0);
    assert!(done.stderr_text().contains("run's timings for predictions"), "{done}");
    let done = run(&test_dir, "").assert_status(0);
    assert!(!done.stderr_text().contains("predictions"), "{done}");

    // A subtask of less than 10 ms records nothing. On a busy machine even `true` may take longer.
    fs::remove_file(&costs).unwrap();
    test_dir.dcrun("--json=events true").run().assert_status(0);
    let ran_ns = ns(only_event(&events(&test_dir), "ended"), "ran_ns");
    assert!(ran_ns >= 10_000_000 || !costs.exists(), "{ran_ns}");
}
