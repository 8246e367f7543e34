//! Learned costs of kernels: predictions for blocks whose costs differ a hundredfold, reports, and that
//! failures of this never affect a job. No assertion depends on the machine's speed.

use dc_integration::events::parse;
use dc_integration::run::Finished;
use dc_integration::{Scratch, fixture, only};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// From 100 to 10,000 cells, in no order.
const CELLS: [u64; 9] = [700, 100, 10_000, 3000, 200, 1400, 400, 5000, 2000];

fn write_list(place: &Scratch) {
    let lines = CELLS.iter().enumerate().map(|(i, cells)| format!("part-{i} {cells}\n"));
    place.write("list", lines.collect::<String>());
}

fn run(place: &Scratch, options: &str) -> Finished {
    place.dcrun(&format!("--subtasks list -n 2 --json=events {options}")).arg(fixture("spin")).run()
}

fn events(place: &Scratch) -> Vec<Value> {
    parse(&fs::read_to_string(place.path("events")).unwrap())
}

fn plan(place: &Scratch, more: &[&str]) -> Vec<Value> {
    let mut ask = place.dcrun("--subtasks list -n 2 --plan --json").arg(fixture("spin"));
    for arg in more {
        ask = ask.arg(arg);
    }
    parse(&ask.run().ends_with(0).out())
}

fn ns(event: &Value, field: &str) -> u64 {
    event[field].as_u64().unwrap_or_else(|| panic!("{field} of {event}"))
}

/// Runs of equal subtasks measure seconds per subtask; runs over a domain measure seconds per cell.
#[test]
fn times_of_equal_subtasks_predict_no_cells() {
    let place = Scratch::new();
    place.write("mask.pbm", "P1\n60 60\n".to_owned() + &"1 ".repeat(3600));
    // Long enough for its time to be recorded.
    place.script("k", "i=0; while [ $i -lt 300000 ]; do i=$((i + 1)); done");
    place.dcrun("-n 2 ./k").run().ends_with(0);
    let planned = |work: &str| {
        let planned = parse(&place.dcrun(&format!("{work} --plan --json ./k")).run().ends_with(0).out());
        only(&planned, "plan")["predicted"].clone()
    };
    assert_eq!(planned("-n 2")["source"], "same");
    assert!(planned("--domain mask.pbm --split 4").is_null());
}

#[test]
fn blocks_that_differ_a_hundredfold_are_predicted() {
    let place = Scratch::new();
    write_list(&place);
    let before = plan(&place, &[]);
    assert!(
        only(&before, "plan")["predicted"].is_null(),
        "of a kernel not seen before cells are all there is"
    );

    run(&place, "").ends_with(0);
    let first = events(&place);
    assert!(only(&first, "report")["predicted_ns"].is_null());
    let ran_ns: u64 = first.iter().filter(|event| event["event"] == "ended").map(|e| ns(e, "ran_ns")).sum();

    let after = plan(&place, &[]);
    let predicted = &only(&after, "plan")["predicted"];
    assert_eq!(predicted["source"], "same");
    assert_eq!(predicted["observations"].as_u64(), Some(CELLS.len() as u64));
    let core_ns = ns(predicted, "core_ns");
    assert_eq!(core_ns, ran_ns, "each subtask is expected to take what it took");

    run(&place, "").ends_with(0);
    let second = events(&place);
    let report = only(&second, "report");
    assert_eq!(report["predicted_ns"], predicted["makespan_ns"], "what the plan said");
    assert!(ns(report, "wall_ns") > 0);
    // A rank's wall time is at least its CPU time; the rest is the machine's load.
    let cpu_ns: u64 =
        place.noted("cpu").iter().skip(CELLS.len()).map(|line| line[4].parse::<u64>().unwrap()).sum();
    assert!(core_ns >= cpu_ns / 2, "predicted {core_ns} ns, computed {cpu_ns} ns");
    println!(
        "predicted {} ns to the end, took {}; predicted {core_ns} ns of cores, computed {cpu_ns}",
        predicted["makespan_ns"], report["wall_ns"]
    );

    // Other arguments may mean other work: the plan says which runs its times come from.
    let other = plan(&place, &["--other"]);
    assert_eq!(only(&other, "plan")["predicted"]["source"], "other_arguments");
    let text = place.dcrun("--subtasks list -n 2 --plan").arg(fixture("spin")).run().ends_with(0).out();
    assert!(
        text.contains("predicted ")
            && text.contains("core-hours")
            && text.contains("subtasks of this kernel"),
        "{text}"
    );
    let short = place.dcrun("--subtasks list -n 2").env("SLURM_JOB_END_TIME", "1").arg(fixture("spin")).run();
    short.ends_with(0).says_in_a_line(&["predicted to take", "the end of the Slurm job"]);
}

#[test]
fn a_report_is_told_and_told_again() {
    let place = Scratch::new();
    write_list(&place);
    let done = place
        .dcrun("--subtasks list -n 2 --keep --spool job --json=events")
        .env("FAILS", "2")
        .arg(fixture("spin"))
        .run()
        .ends_with(0);
    for word in ["took ", "balance ", "efficiency ", "core-hours", "work lost", "slowest: subtask "] {
        assert!(done.err().contains(word), "{word}: {done}");
    }
    let all = events(&place);
    let report = only(&all, "report");
    assert_eq!(all.last().unwrap()["event"], "end", "the report comes before the end");
    assert_eq!(report["restarts"], 1);
    assert_eq!(report["attempts_lost"], 1);
    assert_eq!(report["done"].as_u64(), Some(CELLS.len() as u64));
    let failed = all.iter().find(|e| e["event"] == "ended" && e["status"] == 137).unwrap();
    assert_eq!(report["lost_ns"], failed["ran_ns"], "there was no checkpoint to keep any of it");
    let efficiency = report["efficiency"].as_f64().unwrap();
    assert!(efficiency > 0.0 && efficiency <= 1.0, "{report}");

    let again = parse(&place.dcrun("--report job --json").run().ends_with(0).out());
    let mut same = report.clone();
    same.as_object_mut().unwrap().remove("t_ns");
    assert_eq!(again, [same]);
    let lines = place.dcrun("--report job").run().ends_with(0).out();
    assert_eq!(lines.lines().next(), Some("done, 9 subtasks"));
    for line in lines.lines().skip(1) {
        assert!(done.err().contains(&format!("dcrun: {line}\n")), "{line}: {done}");
    }
    // The report changes nothing: dcspool can still verify the job.
    place.dcspool("verify job").run().ends_with(0);
}

#[test]
fn a_report_of_a_job_that_runs_or_failed() {
    let place = Scratch::new();
    place.write("list", "first 10\nsecond 5\n");
    let script = r#"test "$DC_SUBTASK" = 0 && exit 0; echo wait >>"$NOTES"; while test ! -e go; do sleep 0.05; done; exit 9"#;
    let running = place.dcrun("--subtasks list -n 1 --spool job").script(script).start();
    let _ = place.notes("wait", 1);
    let report = || place.dcrun("--report job --json").run();
    let found = dc_integration::wait::until("a report of what has ended", || {
        Some(report()).filter(|done| done.code() == 0)
    });
    assert_eq!(only(&parse(&found.out()), "report")["done"], 1);
    place.write("go", "");
    running.finish().ends_with(9);
    let all = parse(&report().ends_with(0).out());
    assert_eq!(only(&all, "report")["attempts_lost"], 1);
}

#[test]
fn what_is_not_there_cannot_be_reported() {
    let place = Scratch::new();
    let done = place.dcrun("--report nowhere").run().ends_with(125);
    assert!(done.err().contains("--keep"), "{done}");
    fs::create_dir(place.path("empty")).unwrap();
    place.dcrun("--report empty").run().ends_with(125);
    place.dcrun("--report empty --plan").run().ends_with(125);
}

#[test]
fn costs_are_never_in_a_jobs_way() {
    let place = Scratch::new();
    write_list(&place);
    run(&place, "").ends_with(0);
    let costs = place.state().join("dc/cost");
    // Damaged files are reported by the plan, and replaced by the next run.
    for file in fs::read_dir(&costs).unwrap().map(|e| e.unwrap().path()) {
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        fs::write(&file, "rubbish").unwrap();
    }
    let done = place.dcrun("--subtasks list -n 2 --plan").arg(fixture("spin")).run().ends_with(0);
    assert!(done.err().contains("no time is predicted") && done.err().contains("damaged"), "{done}");
    run(&place, "").ends_with(0);
    assert!(!only(&plan(&place, &[]), "plan")["predicted"].is_null());

    // Put a file where the directory should be.
    fs::remove_dir_all(&costs).unwrap();
    fs::write(&costs, "").unwrap();
    let done = run(&place, "-v").ends_with(0);
    assert!(done.err().contains("run's timings for predictions"), "{done}");
    let done = run(&place, "").ends_with(0);
    assert!(!done.err().contains("predictions"), "{done}");

    // Short jobs record nothing.
    fs::remove_file(&costs).unwrap();
    place.dcrun("-n 2 true").run().ends_with(0);
    assert!(!costs.exists());
}
