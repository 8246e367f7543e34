//! dc-cost(7): `--split dynamic`, `--rebalance`, and what detached jobs teach.

use dc_integration::events::parse_events;
use dc_integration::{ClusterSpec, TestCluster, TestDir, mpi_fixture};
use std::fs;

const CELLS: u64 = 32 * 32;

fn sea() -> String {
    format!("P1\n32 32\n{}", "1".repeat(CELLS as usize))
}

/// Checks that lines that begin with a block have every cell once, and returns the blocks.
fn blocks_that_cover_the_sea(text: &str) -> Vec<Vec<u64>> {
    let blocks: Vec<Vec<u64>> =
        text.lines().map(|line| line.split(' ').map(|it| it.parse().unwrap()).collect()).collect();
    let cells_of = |it: &Vec<u64>| {
        (it[1]..it[3]).flat_map(|y| (it[0]..it[2]).map(move |x| y * 32 + x)).collect::<Vec<_>>()
    };
    let mut cells: Vec<u64> = blocks.iter().flat_map(cells_of).collect();
    cells.sort_unstable();
    assert_eq!(cells, (0..CELLS).collect::<Vec<_>>(), "{text}");
    blocks
}

#[test]
fn dynamic_split_survives_a_kill_and_a_resume() {
    let test_dir = TestDir::new();
    test_dir.write("sea.pbm", sea());
    test_dir.write_script(
        "k",
        "[ $DC_SUBTASK.$DC_ATTEMPT != 2.1 ] || kill -9 $$; [ $DC_SUBTASK != 3 ] || [ -e mended ] || exit 3
        echo $DC_BLOCK $DC_HALO_BLOCK",
    );
    let line =
        "-n 2 --oversubscribe --domain sea.pbm --split dynamic --halo 1 --result stdout --merge concat:out";
    test_dir.dcrun(&format!("{line} --keep-going --spool job ./k")).run().assert_status(3);
    test_dir.dcspool("verify job").run().assert_status(0);
    test_dir.write("mended", "");
    test_dir.dcrun("--resume job").run().assert_status(0);
    let blocks = blocks_that_cover_the_sea(&fs::read_to_string(test_dir.path("out")).unwrap());
    assert!(blocks.len() > 3 && blocks.is_sorted_by_key(|it| (it[1], it[0])), "{blocks:?}");
    for it in blocks {
        assert_eq!(it[4..], [it[0].max(1) - 1, it[1].max(1) - 1, it[2].min(31) + 1, it[3].min(31) + 1]);
    }
}

/// Shell lines for a kernel that never ends a block of more than four cells in the first corner, as the first sample is.
const STUCK_AT_DEAR_CELL: &str = r#"set -- $DC_BLOCK
    if [ $1.$2 = 0.0 ] && [ $DC_CELLS -gt 4 ]; then exec sleep 1000; fi; echo $DC_BLOCK"#;

#[test]
fn overdue_block_is_handed_on_and_the_job_resumes() {
    let test_dir = TestDir::new();
    test_dir.write("sea.pbm", sea());
    // After a slow start the other core waits for the time of the first sample.
    let slow_start = "[ $DC_SUBTASK != 1 ] || sleep 0.1";
    test_dir.write_script(
        "k",
        &format!("{slow_start}\n{STUCK_AT_DEAR_CELL}\n[ $1.$2 != 0.0 ] || [ -e mended ] || exit 3"),
    );
    let line = "-q -n 2 --oversubscribe --domain sea.pbm --split dynamic --result stdout --merge concat:out --merge table:t.csv";
    test_dir.dcrun(&format!("{line} --json=events --spool job ./k")).run().assert_status(3);
    test_dir.dcspool("verify job").run().assert_status(0);
    // A subtask that runs once can give its checkpoints to no other block.
    let events = parse_events(&fs::read_to_string(test_dir.path("events")).unwrap());
    assert!(events.iter().all(|event| event["event"] != "started" || event["attempt"] == 1));

    test_dir.write("mended", "");
    test_dir.dcrun("--resume job").run().assert_status(0);
    let blocks = blocks_that_cover_the_sea(&fs::read_to_string(test_dir.path("out")).unwrap());
    assert_eq!(fs::read_to_string(test_dir.path("t.csv")).unwrap().lines().count(), 1 + blocks.len());
}

#[test]
fn no_block_is_stopped_without_results_or_restarts() {
    let test_dir = TestDir::new();
    test_dir.write("sea.pbm", sea());
    for options in ["", "--restarts 0 --result stdout --merge concat:out"] {
        let job = test_dir.dcrun(&format!("-n 2 --oversubscribe --domain sea.pbm --split dynamic {options}"));
        let done =
            job.shell_kernel("echo $DC_BLOCK; [ $DC_SUBTASK != 0 ] || sleep 1.5").run().assert_status(0);
        done.assert_stderr_line(&["nothing lost"]);
    }
}

#[test]
fn no_block_is_stopped_that_has_written_anything() {
    let test_dir = TestDir::new();
    test_dir.write("sea.pbm", sea());
    for writes in ["echo 1 >>../elsewhere", "mkdir made", "exec 3>>../elsewhere", "echo 1 >&2"] {
        let job = test_dir.dcrun(
            "-n 2 --oversubscribe --domain sea.pbm --split dynamic --result stdout --merge concat:out",
        );
        let kernel = format!("[ $DC_SUBTASK != 0 ] || {{ {writes}; sleep 1.5; }}; echo $DC_BLOCK");
        job.shell_kernel(&kernel).run().assert_status(0).assert_stderr_line(&["nothing lost"]);
    }
}

#[test]
fn restarted_scheduler_stops_an_overdue_block_that_it_has_adopted() {
    let Some(mut cluster) = TestCluster::start("overdue", ClusterSpec::new(2, 1).lease_ms(20_000)) else {
        return;
    };
    let shared = cluster.net.shared_dir().to_owned();
    fs::write(shared.join("sea.pbm"), sea()).unwrap();
    // Until the restart no block gives a result, so none is stopped.
    // The files lie outside the working directory, in which any change would count as a block's.
    let script = format!(
        "mkdir -p $MARKS/begun$DC_SUBTASK\n{STUCK_AT_DEAR_CELL}\nuntil [ -e $MARKS/go ]; do sleep 0.02; done"
    );
    let work = shared.join("work");
    fs::create_dir(&work).unwrap();
    let line =
        "-n 2 --domain sea.pbm --detach --split dynamic --result stdout --merge concat:out -D work sh -c";
    let id = cluster
        .command(0, "dcrun")
        .args(line)
        .arg(&script)
        .env("MARKS", &shared)
        .run()
        .assert_status(0)
        .stdout;
    dc_integration::until("the dear block", || fs::metadata(shared.join("begun0")).ok());
    cluster.restart_dcsched();
    fs::write(shared.join("go"), "").unwrap();
    cluster.command(0, "dcrun").args(&format!("--attach {}", id.trim())).run().assert_status(0);
    blocks_that_cover_the_sea(&fs::read_to_string(shared.join("out")).unwrap());
    cluster.restart_dcsched();
    cluster.assert_clean_shutdown();
}

#[test]
fn events_and_tables_name_the_dynamic_blocks() {
    let test_dir = TestDir::new();
    test_dir.write("sea.pbm", sea());
    let line = "-n 2 --oversubscribe --domain sea.pbm --split dynamic --json=events --result stdout --merge table:t.csv";
    test_dir.dcrun(line).shell_kernel("echo $DC_BLOCK").run().assert_status(0);
    let mut told = std::collections::BTreeMap::new();
    for event in parse_events(&fs::read_to_string(test_dir.path("events")).unwrap()) {
        for (id, block) in [("id", "block"), ("subtask", "block"), ("rest", "rest_block")] {
            let text = |block: &Vec<serde_json::Value>| {
                block.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
            };
            told.extend(event[id].as_u64().zip(event[block].as_array().map(text)));
        }
    }
    let table = fs::read_to_string(test_dir.path("t.csv")).unwrap();
    let rows: Vec<Vec<&str>> = table.lines().skip(1).map(|row| row.split(',').collect()).collect();
    assert!(
        rows.iter().all(|row| row[2] == told[&row[0].parse().unwrap()] && row[3..].contains(&row[2])),
        "{table}"
    );
    let blocks = blocks_that_cover_the_sea(&rows.iter().map(|row| row[2]).collect::<Vec<_>>().join("\n"));
    assert!(blocks.is_sorted_by_key(|it| (it[1], it[0])), "{table}");
}

#[test]
fn balancing_options_are_refused_where_they_cannot_work() {
    let test_dir = TestDir::new();
    test_dir.write("sea.pbm", sea());
    for (options, advice) in [
        ("--mpi=native --split dynamic", "--rebalance"),
        ("--rebalance", "--split dynamic"),
        ("--split dynamic --merge mean:out", "sum"),
    ] {
        let ask = test_dir.dcrun(&format!("-n 2 --oversubscribe --domain sea.pbm {options} true"));
        ask.run().assert_status(125).assert_stderr_line(&[advice]);
    }
}

#[test]
fn cluster_splits_dynamically_rebalances_and_learns_from_detached_jobs() {
    let Some(mut cluster) = TestCluster::start("balancing", ClusterSpec::new(2, 1).lease_ms(20_000)) else {
        return;
    };
    let shared = cluster.net.shared_dir().to_owned();
    fs::write(shared.join("sea.pbm"), sea()).unwrap();
    let dcrun = |cluster: &TestCluster, line: &str, script: &str| {
        let command = cluster.command(0, "dcrun").env("XDG_STATE_HOME", shared.join("state"));
        command.args(&format!("-n 2 --domain sea.pbm {line} sh -c")).arg(script).run().assert_status(0)
    };

    let waits =
        "echo $DC_BLOCK; [ $DC_SUBTASK != 3 ] || { touch waiting; until [ -e go ]; do sleep 0.02; done; }";
    let id = dcrun(&cluster, "--detach --split dynamic --result stdout --merge concat:out", waits).stdout;
    dc_integration::until("the fourth block", || shared.join("waiting").exists().then_some(()));
    cluster.restart_dcsched();
    fs::write(shared.join("go"), "").unwrap();
    cluster.command(0, "dcrun").args(&format!("--attach {}", id.trim())).run().assert_status(0);
    blocks_that_cover_the_sea(&fs::read_to_string(shared.join("out")).unwrap());

    let uneven = "[ $DC_SUBTASK != 1 ] || sleep 1";
    let id = dcrun(&cluster, "--detach", uneven).stdout;
    cluster.command(0, "dcrun").args(&format!("--attach {}", id.trim())).run().assert_status(0);
    let plan = dcrun(&cluster, "--plan --split learned", uneven);
    assert!(plan.stderr.contains("cut by the times of 1 run"), "{}", plan.stderr);

    if let Some(kernel) = mpi_fixture("mpi_stepping", "mpicc.mpich") {
        let command =
            cluster.command(0, "dcrun").args("-n 2 --domain sea.pbm --rebalance --restarts 0 --json=events");
        let done = command.arg(&kernel).run().assert_status(0);
        let blocks = blocks_that_cover_the_sea(&done.stdout);
        let of_first = blocks.iter().filter(|it| it[4] == 0).count();
        assert!(blocks.len() == 32 && of_first < 14, "{blocks:?}");
        let events = parse_events(&fs::read_to_string(shared.join("events")).unwrap());
        assert!(events.iter().any(|event| event["event"] == "rebalanced"));
    }
    cluster.assert_clean_shutdown();
}
