//! dc-cost(7): splitting and ordering by measured times, the balance of MPI jobs, and the shape of blocks. Expensive
//! subtasks take a second or more and cheap ones no time, so that a loaded machine cannot swap their order.

use dc_integration::events::parse_events;
use dc_integration::{ClusterSpec, TestCluster, TestDir, mpi_fixture, only_event};
use serde_json::Value;
use std::fs;

/// Returns a full mask of 8 columns and 64 rows.
fn sea() -> String {
    format!("P1\n8 64\n{}", "11111111\n".repeat(64))
}

fn events(test_dir: &TestDir) -> Vec<Value> {
    parse_events(&fs::read_to_string(test_dir.path("events")).unwrap())
}

/// The planned subtasks: x0, y0, x1, y1, cells.
fn planned_blocks(test_dir: &TestDir, line: &str) -> Vec<[u64; 5]> {
    let all =
        parse_events(&test_dir.dcrun(&format!("--plan --json {line}")).run().assert_status(0).stdout_text());
    let numbers =
        |it: &Value| [0, 1, 2, 3, 4].map(|at| it["block"].get(at).unwrap_or(&it["cells"]).as_u64().unwrap());
    let subtasks = all.iter().filter(|event| event["event"] == "subtask");
    subtasks.map(numbers).collect()
}

fn in_last_quarter(blocks: &[[u64; 5]]) -> usize {
    blocks.iter().filter(|block| block[3] > 48).count()
}

#[test]
fn expensive_band_is_learned_and_saved() {
    let test_dir = TestDir::new();
    test_dir.write("sea.pbm", sea());
    test_dir.write_script("k", r#"set -- $DC_BLOCK; echo $DC_CELLS; test $2 -lt 48 || sleep 2"#);
    let job = |split: &str| format!("--oversubscribe -n 4 --domain sea.pbm {split} ./k");
    let plain = planned_blocks(&test_dir, &job(""));
    assert_eq!(planned_blocks(&test_dir, &job("--split learned")), plain, "nothing is known");
    test_dir
        .dcrun(&job("--plan --save-cost c.npy"))
        .run()
        .assert_status(125)
        .assert_stderr_line(&["no times"]);

    let first =
        test_dir.dcrun(&job("--json=events --merge concat:out --result stdout")).run().assert_status(0);
    first.assert_stderr_line(&["the next run with --split learned", "may be faster"]);
    assert!(events(&test_dir).iter().all(|event| event["event"] != "learned"), "no saving was seen");
    assert_eq!(planned_blocks(&test_dir, &job("")), plain, "the default split never changes");
    let plan = parse_events(&test_dir.dcrun(&job("--plan --json")).run().assert_status(0).stdout_text());
    assert!(only_event(&plan, "plan")["predicted"]["makespan_ns"].as_u64().unwrap() >= 2_000_000_000);

    let learned = planned_blocks(&test_dir, &job("--split learned"));
    assert!(learned.len() == 4 && in_last_quarter(&learned) >= 3, "{learned:?}");
    assert!(
        in_last_quarter(&planned_blocks(
            &test_dir,
            "--oversubscribe -n 16 --domain sea.pbm --split learned:16 ./k"
        )) >= 8
    );
    test_dir.dcrun(&job("--plan --save-cost c.npy")).run().assert_status(0);
    assert!(in_last_quarter(&planned_blocks(&test_dir, "-n 4 --domain weights:c.npy")) >= 3);

    // Kernels receive their true cell counts, and a kept job has its blocks in its record.
    let second = test_dir.dcrun(&job("--split learned --keep --spool job")).run().assert_status(0);
    let mut cells: Vec<String> =
        learned.iter().map(|it| ((it[2] - it[0]) * (it[3] - it[1])).to_string()).collect();
    cells.sort();
    assert_eq!(second.sorted_lines(), cells);
    test_dir.dcspool("verify job").run().assert_status(0);
}

#[test]
fn dynamic_run_teaches_the_split() {
    let test_dir = TestDir::new();
    test_dir.write("sea.pbm", sea());
    let kernel = "set -- $DC_BLOCK; rows=$(($4 - ($2 > 48 ? $2 : 48))); [ $rows -le 0 ] || sleep $((rows * ($3 - $1) * 25))e-3";
    test_dir.write_script("k", kernel);
    let job = |options: &str| format!("--oversubscribe -n 4 --domain sea.pbm {options} ./k");
    test_dir.dcrun(&job("--split dynamic")).run().assert_status(0);
    let learned = planned_blocks(&test_dir, &job("--split learned"));
    assert!(in_last_quarter(&learned) >= 2, "{learned:?}");
}

#[test]
fn subtask_list_is_ordered_by_measured_times() {
    let test_dir = TestDir::new();
    let order = |ranks: u32, list: &str| {
        test_dir.write("list", list);
        test_dir
            .dcrun(&format!("--oversubscribe -n {ranks} --commands list --json=events"))
            .run()
            .assert_status(0);
        let started = events(&test_dir).into_iter().filter(|event| event["event"] == "started");
        started.map(|event| event["subtask"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    let list = "sleep 0.3\nsleep 0.31\nsleep 0.32\nsleep 0.33\nsleep 2\n";
    assert!(!order(2, list)[..2].contains(&4));
    assert!(order(2, &format!("true\n{list}"))[..2].contains(&5), "a line was added");
    let plan = parse_events(
        &test_dir.dcrun("-n 1 --commands list --plan --json").run().assert_status(0).stdout_text(),
    );
    // A busy starter reads its clock some time after the launch, so a measured time may be short of two seconds.
    assert!(plan.last().unwrap()["predicted_ns"].as_u64().unwrap() >= 1_000_000_000);
    assert!(
        !test_dir
            .dcrun("-n 1 --commands list --plan")
            .run()
            .assert_status(0)
            .stdout_text()
            .contains("of measured times")
    );
}

#[test]
fn the_balance_of_an_mpi_job_is_measured_or_unknown() {
    for kernel in ["mpicc.openmpi", "mpicc.mpich"].into_iter().filter_map(|it| mpi_fixture("mpi_uneven", it))
    {
        let test_dir = TestDir::new();
        test_dir.write("sea.pbm", sea());
        let run = |options: &str| {
            test_dir
                .dcrun(&format!("--oversubscribe --json=events {options}"))
                .arg(&kernel)
                .run()
                .assert_status(0)
        };
        let unknown = run("-n 2 --domain sea.pbm").assert_stderr_line(&["unknown in time", "--mpi-time"]);
        assert!(
            !unknown.stderr_text().contains("slowest")
                && only_event(&events(&test_dir), "report")["balance_time"].is_null()
        );

        run("-n 2 --domain sea.pbm --mpi-time --keep --spool job")
            .assert_stderr_line(&["--split learned", "may be faster"]);
        let again = parse_events(&test_dir.dcrun("--report job --json").run().assert_status(0).stdout_text());
        assert!(again[0]["balance_time"].as_f64().unwrap() > 1.5, "{again:?}");
        assert!(again[0]["efficiency"].as_f64().unwrap() < 0.7 && again[0]["slowest"]["subtask"] == 1);

        run("-n 2 --save-cost ranks");
        let text = fs::read_to_string(test_dir.path("ranks")).unwrap();
        let seconds: Vec<f64> = text.lines().map(|line| line.parse().unwrap()).collect();
        assert!(matches!(seconds[..], [idle, busy] if busy >= 1.0 && idle < busy / 2.0), "{text}");
        test_dir.dcrun("--oversubscribe --plan --weights ranks").arg(&kernel).run().assert_status(0);
    }
}

#[test]
fn ranks_on_several_nodes_are_measured() {
    let Some(kernel) = mpi_fixture("mpi_uneven", "mpicc.mpich") else { return };
    let Some(cluster) = TestCluster::start("time outside MPI", ClusterSpec::new(2, 1).lease_ms(20_000))
    else {
        return;
    };
    let file = cluster.net.shared_dir().join("ranks");
    cluster.command(0, "dcrun").args("-n 2 --save-cost").arg(&file).arg(&kernel).run().assert_status(0);
    let seconds: Vec<f64> =
        fs::read_to_string(file).unwrap().lines().map(|line| line.parse().unwrap()).collect();
    assert!(matches!(seconds[..], [idle, busy] if busy >= 1.0 && idle < busy / 2.0), "{seconds:?}");
    cluster.assert_clean_shutdown();
}

#[test]
fn the_largest_rectangle_is_shown_drawn_and_bounded() {
    let test_dir = TestDir::new();
    // A sea on the left, and sparse lakes.
    let cell = |i: u32| {
        if i % 240 < 80 || i.is_multiple_of(4) && (i / 240).is_multiple_of(4) { '1' } else { '0' }
    };
    test_dir.write("sea.pbm", format!("P1\n240 120\n{}", (0..28_800).map(cell).collect::<String>()));
    let job = "-n 40 --domain sea.pbm";
    let largest =
        |blocks: &[[u64; 5]]| blocks.iter().map(|it| (it[2] - it[0]) * (it[3] - it[1])).max().unwrap();
    let free = planned_blocks(&test_dir, job);
    let page = test_dir.dcrun(&format!("{job} --plan --picture p.png")).run().assert_status(0).stdout_text();
    let summary = page.rsplit("\n\n").next().unwrap();
    assert!(summary.starts_with("40 subtasks, ") && summary.contains("--max-area"), "{summary}");
    assert!(
        summary.replace(',', "").contains(&format!("largest rectangle {} cells", largest(&free))),
        "{summary}"
    );

    let mut reader = png::Decoder::new(std::io::Cursor::new(fs::read(test_dir.path("p.png")).unwrap()))
        .read_info()
        .unwrap();
    let mut pixels = vec![0; reader.output_buffer_size().unwrap()];
    let frame = reader.next_frame(&mut pixels).unwrap();
    assert_eq!((frame.width, frame.height), (1440, 720));
    let at = |x: u64, y: u64| pixels[((y * 6 + 3) * 1440 + x * 6 + 3) as usize];
    assert!(at(free[0][0], free[0][1]) != at(free[1][0], free[1][1]) && at(0, 0) != at(201, 1));

    let bounded = planned_blocks(&test_dir, &format!("{job} --max-area 1500"));
    assert!(largest(&free) > 1500 && largest(&bounded) <= 1500 && bounded.len() == 40);
    let cells = |blocks: &[[u64; 5]]| blocks.iter().map(|it| it[4]).sum::<u64>();
    assert_eq!(cells(&bounded), cells(&free));
    for (options, words) in [
        ("--max-area 20", "too small for 40 blocks"),
        ("--max-area 0", "a number of cells"),
        ("--max-area 50 --split 10x10", "tiles are larger"),
        ("--split learnt", "learnt"),
        ("--picture p.jpg", "ends with .png"),
        ("--picture none/p.png", "none"),
        ("--save-cost none/c.npy", "none"),
    ] {
        test_dir
            .dcrun(&format!("{job} --plan {options}"))
            .run()
            .assert_status(125)
            .assert_stderr_line(&[words]);
    }
}

#[test]
fn large_count_calls_are_measured_also_where_the_mpi_lacks_them() {
    for kernel in
        ["mpicc.openmpi", "mpicc.mpich"].into_iter().filter_map(|it| mpi_fixture("mpi_large_counts", it))
    {
        let test_dir = TestDir::new();
        test_dir.write("sea.pbm", sea());
        let balance = |arguments: &str| {
            let dcrun = test_dir.dcrun("--oversubscribe --json=events -n 2 --domain sea.pbm --mpi-time");
            dcrun.arg(&kernel).args(arguments).run().assert_status(0);
            only_event(&events(&test_dir), "report")["balance_time"].as_f64()
        };
        assert!(balance("") > Some(1.5));
        assert_eq!(balance("silent"), None);
    }
}

#[test]
fn times_belong_to_cells_and_to_arguments_that_matter() {
    let test_dir = TestDir::new();
    test_dir.write("sea.pbm", sea());
    test_dir.write("next.pbm", sea().replace("P1\n", "P1\n# another month\n"));
    test_dir.write_script("k", r#"set -- $1 $DC_BLOCK; test $3 != $1 || sleep 2"#);
    let job =
        |file: &str, row: &str| format!("--oversubscribe -n 4 --domain {file} --split learned ./k {row}");
    let expensive = |file, row| in_last_quarter(&planned_blocks(&test_dir, &job(file, row)));
    test_dir.dcrun(&job("sea.pbm", "48")).run().assert_status(0);
    assert!(expensive("next.pbm", "48") >= 3 && expensive("next.pbm", "16") >= 3);
    test_dir.dcrun(&job("sea.pbm", "0").replace("--split learned", "")).run().assert_status(0);
    assert!(expensive("sea.pbm", "48") >= 3, "the first arguments keep their times");
    let first_quarter =
        |row| planned_blocks(&test_dir, &job("sea.pbm", row)).iter().filter(|it| it[1] < 16).count();
    assert!(first_quarter("0") >= 3);
    assert_eq!((first_quarter("16"), expensive("sea.pbm", "16")), (1, 1), "new arguments get equal cells");
}
