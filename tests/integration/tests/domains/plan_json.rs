//! `--plan`, its JSON, and that a run follows the plan; events of a run.

use dc_integration::events::{EventFile, parse_events};
use dc_integration::rank_environment::{RankEnvironment, allowed_cpus};
use dc_integration::{TestDir, fixture, only_event, workspace_root};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// An island in a sea, so that blocks differ.
fn mask(nx: u32, ny: u32) -> String {
    let mut text = format!("P1\n{nx} {ny}\n");
    for y in 0..ny {
        for x in 0..nx {
            let land = (nx / 3..nx / 2).contains(&x) && y > ny / 4 || x + y < nx / 5;
            text += if land { "0 " } else { "1 " };
        }
        text += "\n";
    }
    text
}

fn subtasks(events: &[Value]) -> Vec<&Value> {
    events.iter().filter(|event| event["event"] == "subtask").collect()
}

fn numbers(value: &Value) -> Vec<u64> {
    let list = value.as_array().unwrap_or_else(|| panic!("{value} is no list"));
    list.iter().map(|number| number.as_u64().unwrap()).collect()
}

#[test]
fn a_plan_runs_nothing() {
    let test_dir = TestDir::new();
    test_dir.write("mask.pbm", mask(60, 40));
    let done = test_dir
        .dcrun("-n 4 --domain mask.pbm --plan")
        .shell_kernel(r#"echo ran >>"$NOTES""#)
        .run()
        .assert_status(0);
    assert!(test_dir.log().is_empty());
    assert!(!done.stdout_text().is_empty(), "{done}");
    for word in ["balance", "efficiency", "makespan"] {
        assert!(done.stdout_text().to_lowercase().contains(word), "the plan tells no {word}: {done}");
    }
    test_dir.assert_no_leftovers();
    // A plan needs no kernel.
    test_dir.dcrun("-n 4 --domain mask.pbm --plan").run().assert_status(0);
}

#[test]
fn json_plan_describes_job_and_subtasks() {
    let test_dir = TestDir::new();
    let (nx, ny) = (90, 60);
    test_dir.write("mask.pbm", mask(nx, ny));
    let done = test_dir.dcrun("-n 7 --domain mask.pbm --plan --json ./kernel").run().assert_status(0);
    let events = parse_events(&done.stdout_text());
    let plan = only_event(&events, "plan");
    assert_eq!(plan["cores"].as_u64(), Some(allowed_cpus().len() as u64));
    assert_eq!(plan["lanes"].as_u64(), Some(7));
    assert!(plan["balance"].as_f64().is_some_and(|balance| (1.0..2.0).contains(&balance)), "{plan}");
    let subtasks = subtasks(&events);
    assert_eq!(subtasks.len(), 7, "{done}");
    let mut covered = BTreeSet::new();
    let mut cells = 0;
    for (i, subtask) in subtasks.iter().enumerate() {
        assert_eq!(subtask["id"].as_u64(), Some(i as u64));
        assert_eq!(subtask["rank"].as_u64(), Some(i as u64), "as many lanes as subtasks");
        assert!(subtask["name"].is_string() || subtask["name"].is_null(), "{subtask}");
        cells += subtask["cells"].as_u64().unwrap();
        let block = numbers(&subtask["block"]);
        assert!(block[0] < block[2] && block[1] < block[3] && block.len() == 4, "{subtask}");
        for y in block[1]..block[3] {
            for x in block[0]..block[2] {
                assert!(covered.insert((x, y)), "{x}, {y} is in two blocks");
            }
        }
        let cpus = numbers(&subtask["cpus"]);
        assert!(
            !cpus.is_empty() && cpus.iter().all(|cpu| allowed_cpus().contains(&(*cpu as u32))),
            "{subtask}"
        );
    }
    let text = mask(nx, ny);
    let sea = text.split_whitespace().skip(3).enumerate().filter(|(_, cell)| *cell == "1");
    let sea: Vec<_> = sea.map(|(at, _)| ((at as u32 % nx) as u64, (at as u32 / nx) as u64)).collect();
    assert_eq!(cells, sea.len() as u64);
    assert!(sea.iter().all(|cell| covered.contains(cell)), "a sea cell is in no block");
    // Only `subtask` events have `cells`, so that summing it over all lines gives the right total.
    for event in events.iter().filter(|event| event["event"] != "subtask") {
        assert!(!event.to_string().contains("\"cells\""), "{event}");
    }
    assert_eq!(plan["cells_total"].as_u64(), Some(cells));
    test_dir.assert_no_leftovers();
}

#[test]
fn plan_omits_blocks_without_effective_cells() {
    let test_dir = TestDir::new();
    // Two lakes far apart; the rest is land.
    let cell = |x: u32, y: u32| if (x < 8 && y < 8) || (x >= 56 && y >= 56) { "1 " } else { "0 " };
    let rows = (0..64).map(|y| (0..64).map(|x| cell(x, y)).collect::<String>() + "\n").collect::<String>();
    test_dir.write("mask.pbm", format!("P1\n64 64\n{rows}"));
    let done = test_dir.dcrun("-n 4 --split 4 --domain mask.pbm --plan --json").run().assert_status(0);
    let events = parse_events(&done.stdout_text());
    let covered: u64 = subtasks(&events)
        .iter()
        .inspect(|subtask| assert!(subtask["cells"].as_u64() > Some(0), "{subtask}"))
        .map(|subtask| numbers(&subtask["block"]))
        .map(|b| (b[2] - b[0]) * (b[3] - b[1]))
        .sum();
    assert!(covered < 64 * 64, "land between the lakes is in no block: {done}");
}

#[test]
fn plan_shows_subtasks_of_a_list() {
    let test_dir = TestDir::new();
    test_dir.write("list", "north 30\nland 0\nsouth 20\n");
    let done = test_dir.dcrun("--subtasks list --plan --json").run().assert_status(0);
    let events = parse_events(&done.stdout_text());
    let named: Vec<_> = subtasks(&events)
        .iter()
        .map(|s| (s["id"].as_u64(), s["name"].as_str(), s["cells"].as_u64()))
        .collect();
    assert_eq!(
        named,
        [
            (Some(0), Some("north"), Some(30)),
            (Some(1), Some("land"), Some(0)),
            (Some(2), Some("south"), Some(20))
        ]
    );
}

#[test]
fn plan_sums_cell_weights() {
    let test_dir = TestDir::new();
    test_dir.write("field.pgm", "P2\n4 2\n9\n9 1 1 1\n0 1 1 1\n");
    let done = test_dir.dcrun("--domain field.pgm --split 2 --plan --json").run().assert_status(0);
    let events = parse_events(&done.stdout_text());
    let cells: u64 = subtasks(&events).iter().map(|subtask| subtask["cells"].as_u64().unwrap()).sum();
    assert_eq!(cells, 15, "the cost is the sum of weights");
}

/// With as many ranks as cores, each is bound as planned.
#[test]
fn ranks_are_bound_as_planned() {
    let test_dir = TestDir::new();
    let cores = allowed_cpus().len();
    let done = test_dir.dcrun(&format!("-n {cores} --plan --json")).run().assert_status(0);
    let events = parse_events(&done.stdout_text());
    let planned: BTreeMap<u64, Vec<u64>> =
        subtasks(&events).iter().map(|s| (s["rank"].as_u64().unwrap(), numbers(&s["cpus"]))).collect();
    assert_eq!(planned.len(), cores);
    let done = test_dir.dcrun(&format!("-l -n {cores}")).arg(fixture("show")).run().assert_status(0);
    let found: BTreeMap<u64, Vec<u64>> = RankEnvironment::by_rank(&done)
        .into_iter()
        .map(|(rank, shown)| (u64::from(rank), shown.cpus().into_iter().map(u64::from).collect()))
        .collect();
    assert_eq!(found, planned);
    let all: BTreeSet<_> = planned.values().flatten().collect();
    assert_eq!(all.len(), planned.values().flatten().count(), "no CPU twice");
}

/// Subtasks that run at the same time never share a CPU, however many there are.
#[test]
fn concurrent_subtasks_never_share_a_cpu() {
    let test_dir = TestDir::new();
    test_dir.write("list", (0..24).map(|i| format!("s{i} {}\n", 1 + i % 5)).collect::<String>());
    let script = r#"cpus=$(sed -n 's/^Cpus_allowed_list:[[:space:]]*//p' /proc/self/status)
        echo "start $DC_SUBTASK $cpus" >>"$NOTES"; sleep 0.03; echo "end $DC_SUBTASK $cpus" >>"$NOTES""#;
    test_dir.dcrun("--subtasks list").shell_kernel(script).run().assert_status(0);
    let mut held = BTreeMap::new();
    for line in test_dir.log() {
        if line[0] == "start" {
            let before = held.insert(line[2].clone(), line[1].clone());
            assert_eq!(before, None, "{} starts on CPUs {} of another", line[1], line[2]);
        } else {
            assert_eq!(held.remove(&line[2]).as_ref(), Some(&line[1]), "stays where it is");
        }
    }
    assert_eq!(test_dir.logged("end").len(), 24);
}

#[test]
fn the_callers_affinity_is_kept() {
    let test_dir = TestDir::new();
    let last = allowed_cpus().pop().unwrap();
    let ask = test_dir.command("taskset").args(&format!("-c {last} dcrun -l -n 3")).arg(fixture("show"));
    let done = ask.run().assert_status(0);
    for shown in RankEnvironment::by_rank(&done).values() {
        assert_eq!(shown.cpus(), [last]);
    }
    let plan = test_dir
        .command("taskset")
        .args(&format!("-c {last} dcrun -n 3 --plan --json"))
        .run()
        .assert_status(0);
    assert_eq!(only_event(&parse_events(&plan.stdout_text()), "plan")["cores"].as_u64(), Some(1));
}

#[test]
fn unbound_ranks_may_use_all_cpus() {
    let test_dir = TestDir::new();
    for bind in ["none", "numa"] {
        let done =
            test_dir.dcrun(&format!("-l -n 2 --bind {bind}")).arg(fixture("show")).run().assert_status(0);
        for shown in RankEnvironment::by_rank(&done).values() {
            if bind == "none" || !std::path::Path::new("/sys/devices/system/node/node1").exists() {
                assert_eq!(shown.cpus(), allowed_cpus(), "--bind {bind}");
            }
        }
    }
}

#[test]
fn rank_that_rebinds_itself_is_reported() {
    if allowed_cpus().len() < 2 {
        dc_test_support::skip!("one CPU only, a rank cannot bind itself to another");
        return;
    }
    let test_dir = TestDir::new();
    let go = test_dir.path("go");
    let run = test_dir.dcrun("-n 1 --json=events").arg(fixture("repin")).arg(&go).start();
    let line = run.wait_for_stderr("binds itself");
    assert!(line.starts_with("dcrun: ") && line.contains("rank 0"), "{line:?}");
    test_dir.write("go", "");
    run.finish().assert_status(0);
}

/// The figures that the README promises, on the real mask.
#[test]
fn ocean_mask_balance_meets_readme_figures() {
    let mask = workspace_root().join("examples/ocean/sea-mask.pbm");
    let test_dir = TestDir::new();
    for (blocks, most) in [(64, 1.008), (256, 1.02)] {
        let ask = test_dir.dcrun(&format!("--split {blocks} --plan --json --domain")).arg(&mask);
        let done = ask.run().assert_status(0);
        let events = parse_events(&done.stdout_text());
        let cells: Vec<u64> = subtasks(&events).iter().map(|s| s["cells"].as_u64().unwrap()).collect();
        assert_eq!(cells.len(), blocks);
        let mean = cells.iter().sum::<u64>() as f64 / blocks as f64;
        let balance = *cells.iter().max().unwrap() as f64 / mean;
        assert!(balance <= most, "{blocks} blocks: balance {balance}");
        let printed = only_event(&events, "plan")["balance"].as_f64().unwrap();
        assert!((printed - balance).abs() < 0.001, "printed {printed}, is {balance}");
    }
}

/// The times of a run's events never decrease; in a file, or on standard error among dcrun's messages.
#[test]
fn run_events_are_in_time_order() {
    let test_dir = TestDir::new();
    test_dir.dcrun("-n 3 --json=events").shell_kernel("exit 0").run().assert_status(0);
    check_run(&EventFile::new(test_dir.path("events")).all(), 3);
    let done = test_dir.dcrun("-n 3 --json echo out").run().assert_status(0);
    assert_eq!(done.stdout_text(), "out\nout\nout\n", "events are not on standard output");
    let lines: Vec<_> =
        done.stderr_text().lines().filter(|line| line.starts_with('{')).map(str::to_owned).collect();
    check_run(&parse_events(&lines.join("\n")), 3);
}

fn check_run(events: &[Value], subtasks: u64) {
    let mut last = 0;
    for event in events {
        let at = event["t_ns"].as_u64().unwrap_or_else(|| panic!("no t_ns: {event}"));
        assert!(at >= last, "time goes back at {event}");
        last = at;
        // Only `subtask` events have `cells`, in a run as in a plan.
        assert!(event["event"] == "subtask" || !event.to_string().contains("\"cells\""), "{event}");
    }
    for kind in ["started", "ended"] {
        let of_kind = events.iter().filter(|event| event["event"] == kind);
        let ids: BTreeSet<_> = of_kind.map(|event| event["subtask"].as_u64().unwrap()).collect();
        assert_eq!(ids, (0..subtasks).collect(), "{kind}: {events:#?}");
    }
    assert_eq!(only_event(events, "end")["status"].as_u64(), Some(0));
}

/// Without -n and --split dcrun chooses a number of blocks that needs no second round for a remainder.
#[test]
fn default_block_count_fills_whole_rounds() {
    let test_dir = TestDir::new();
    test_dir.write("mask.pbm", mask(300, 200));
    let done = test_dir.dcrun("--domain mask.pbm --plan --json").run().assert_status(0);
    let events = parse_events(&done.stdout_text());
    let plan = only_event(&events, "plan");
    assert_eq!(plan["lanes"].as_u64(), Some(allowed_cpus().len() as u64));
    let cells: Vec<u64> = subtasks(&events).iter().map(|s| s["cells"].as_u64().unwrap()).collect();
    let ideal = cells.iter().sum::<u64>() as f64 / allowed_cpus().len() as f64;
    let mut cores = vec![0; allowed_cpus().len()];
    let mut order = cells.clone();
    order.sort_unstable_by(|a, b| b.cmp(a));
    for cost in order {
        *cores.iter_mut().min().unwrap() += cost;
    }
    let makespan = *cores.iter().max().unwrap() as f64;
    assert!(makespan <= 1.02 * ideal, "{makespan} of {ideal}: {done}");
}
