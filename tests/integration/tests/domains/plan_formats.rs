//! `--plan=FORMAT`: each format is read back as its program reads it, and compared with the plan as JSON.

use dc_integration::events::parse_events;
use dc_integration::rank_environment::allowed_cpus;
use dc_integration::{FinishedCommand, TestDir};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const NX: usize = 120;
const NY: usize = 60;

/// A sea with a continent of 40 × 60 cells, and an island.
fn is_sea(x: usize, y: usize) -> bool {
    !((40..80).contains(&x) || (100..104).contains(&x) && (20..24).contains(&y))
}

fn test_dir() -> TestDir {
    let test_dir = TestDir::new();
    let row = |y| (0..NX).map(|x| if is_sea(x, y) { "1 " } else { "0 " }).collect::<String>() + "\n";
    test_dir.write("sea.pbm", format!("P1\n{NX} {NY}\n{}", (0..NY).map(row).collect::<String>()));
    test_dir
}

fn subtasks(done: &FinishedCommand) -> Vec<Value> {
    parse_events(&done.stdout_text()).into_iter().filter(|event| event["event"] == "subtask").collect()
}

fn numbers(value: &Value) -> Vec<usize> {
    value.as_array().unwrap().iter().map(|number| number.as_u64().unwrap() as usize).collect()
}

/// Asserts that dcrun refuses the options in one line, with nothing on standard output.
fn assert_refused(test_dir: &TestDir, options: &str, words: &[&str]) {
    let done = test_dir.dcrun(&format!("-q {options}")).run().assert_status(125);
    assert_eq!(
        (done.stdout_text().as_str(), done.stderr_text().lines().count()),
        ("", 1),
        "{options}: {done}"
    );
    done.assert_stderr_line(words);
}

#[test]
fn a_partition_has_the_rank_of_each_effective_cell() {
    let scratch = test_dir();
    let options = "-n 6 --oversubscribe --split 15 --domain sea.pbm";
    let done = scratch.dcrun(&format!("{options} --plan=metis")).run().assert_status(0);
    let out = done.stdout_text();
    let mut ranks = out.lines().map(|line| line.parse::<u64>().unwrap());
    let subtasks = subtasks(&scratch.dcrun(&format!("{options} --plan --json")).run().assert_status(0));
    for (x, y) in (0..NY).flat_map(|y| (0..NX).map(move |x| (x, y))).filter(|(x, y)| is_sea(*x, *y)) {
        let is_in = |subtask: &&Value| {
            let block = numbers(&subtask["block"]);
            (block[0]..block[2]).contains(&x) && (block[1]..block[3]).contains(&y)
        };
        let wanted = subtasks.iter().find(is_in).unwrap()["rank"].as_u64();
        assert_eq!(ranks.next(), wanted, "cell {x}, {y}");
    }
    assert_eq!(ranks.next(), None, "land has no line");
}

#[test]
fn a_partition_of_a_list_has_the_rank_of_each_subtask() {
    let scratch = test_dir();
    scratch.write("list", "a 5\nb 9\nc 3\nd 1\n");
    let options = "-n 2 --oversubscribe --subtasks list";
    let done = scratch.dcrun(&format!("{options} --plan=metis")).run().assert_status(0);
    let planned = subtasks(&scratch.dcrun(&format!("{options} --plan --json")).run().assert_status(0));
    let planned: Vec<_> = planned.iter().map(|subtask| subtask["rank"].to_string()).collect();
    assert_eq!(done.stdout_text().lines().collect::<Vec<_>>(), planned);
    scratch.write("idle", "a 5\nland 0\nb 9\n");
    assert_refused(
        &scratch,
        "-n 2 --oversubscribe --subtasks idle --plan=metis",
        &["subtask land has 0 cells"],
    );
    assert_refused(
        &scratch,
        "-n 5 --oversubscribe --subtasks list --plan=metis",
        &["rank 4 of 5 has no subtask"],
    );
}

/// Reads a mask table as MOM does: the number of masked tiles, the layout, then tiles and comments.
fn mask_table(text: &str) -> (usize, usize, BTreeSet<(usize, usize)>) {
    let pair = |line: &str| {
        let (one, other) = line.split_once(',').unwrap();
        (one.parse().unwrap(), other.parse().unwrap())
    };
    let mut lines = text.lines();
    let count: usize = lines.next().unwrap().parse().unwrap();
    let (nx, ny) = pair(lines.next().unwrap());
    let tiles: BTreeSet<_> = lines.filter(|line| !line.starts_with('#')).map(pair).collect();
    assert_eq!(tiles.len(), count, "{text}");
    (nx, ny, tiles)
}

#[test]
fn masked_tiles_are_land_and_the_others_are_as_many_as_ranks() {
    let scratch = test_dir();
    let table = |options: &str| {
        let done = scratch.dcrun(&format!("--plan=mom --domain sea.pbm {options}")).run().assert_status(0);
        assert!(done.stdout_text().lines().nth(2).unwrap().starts_with("# of "), "{done}");
        mask_table(&done.stdout_text())
    };
    let (nx, ny, tiles) = table("--split 10x10");
    assert_eq!((nx, ny), (12, 6));
    // The continent without the columns beside the sea.
    let wanted: BTreeSet<_> = (1..=6).flat_map(|j| [(6, j), (7, j)]).collect();
    assert!(tiles.is_superset(&wanted), "{tiles:?}");
    for (i, j) in &tiles {
        let cells = ((j - 1) * 10..j * 10).flat_map(|y| ((i - 1) * 10..i * 10).map(move |x| (x, y)));
        assert!(cells.into_iter().all(|(x, y)| !is_sea(x, y)), "tile {i},{j} has sea");
    }
    let (.., fewer) = table("--split 10x10 -n 65");
    assert_eq!(fewer.len(), 72 - 65);
    for ranks in [1, 7, 24, 50] {
        let (nx, ny, tiles) = table(&format!("-n {ranks}"));
        assert_eq!(nx * ny - tiles.len(), ranks);
    }
    let mom =
        |options: &str, words: &[&str]| assert_refused(&scratch, &format!("--plan=mom {options}"), words);
    mom("-n 4", &["--domain"]);
    mom("-n 4 --domain sea.pbm --split 8", &["regular layout", "--split"]);
    mom("--domain sea.pbm --split 50x10", &["120 columns", "3 parts of 40 to 40", "50"]);
    mom("--domain sea.pbm --split 10x10 -n 73", &["layout of 12,6", "to 72 ranks, not 73"]);
    mom("--domain sea.pbm -n 5000", &["no layout for 5000 ranks"]);
}

/// Two packages of four cores with two threads each; the system numbers second threads last.
const MACHINE: &str = "package:2 core:4 pu:2(indexes=0,8,1,9,2,10,3,11,4,12,5,13,6,14,7,15)";

#[test]
fn rankfile_lists_cores_and_cpu_map_lists_cpus() {
    let scratch = test_dir();
    scratch.write("list", "a 5\nb 9\nc 3\nd 1\n");
    let plan = |options: &str| scratch.dcrun(options).env("HWLOC_SYNTHETIC", MACHINE).run().assert_status(0);
    let file = plan("-n 4 -c 2 --subtasks list --plan=rankfile").stdout_text();
    let (comment, lines) = file.split_once('\n').unwrap();
    assert!(comment.starts_with("# of ") && comment.contains("XXH3-128 "), "{file}");
    let planned = subtasks(&plan("-n 4 -c 2 --subtasks list --plan --json"));
    let planned: BTreeMap<_, _> = planned
        .iter()
        .map(|subtask| (subtask["rank"].as_u64().unwrap(), numbers(&subtask["cpus"])))
        .collect();
    for (rank, line) in lines.lines().enumerate() {
        let slots =
            line.strip_prefix(&format!("rank {rank}=synthetic slot=")).unwrap_or_else(|| panic!("{file}"));
        let cores = slots.split(',').map(|core| core.parse::<usize>().unwrap());
        let cpus: BTreeSet<_> = cores.flat_map(|core| [core, core + 8]).collect();
        assert_eq!(cpus, planned[&(rank as u64)].iter().copied().collect(), "{line}");
    }
    let map = plan("-n 8 --plan=map_cpu").stdout_text();
    let cpus: BTreeSet<u32> =
        map.trim().strip_prefix("map_cpu:").unwrap().split(',').map(|cpu| cpu.parse().unwrap()).collect();
    assert_eq!(cpus, (0..8).collect(), "the first thread of each core: {map}");
    // dcrun's own --bind accepts srun's syntax.
    assert_eq!(plan(&format!("-n 8 --bind {} --plan=map_cpu", map.trim())).stdout_text(), map);
}

#[test]
fn static_binding_formats_reject_plans_that_move_ranks() {
    let scratch = test_dir();
    scratch.write("list", "a 5\nb 9\nc 3\nd 1\ne 1\n");
    let one = allowed_cpus()[0];
    for format in ["rankfile", "map_cpu"] {
        let refused = |options: &str, words: &[&str]| {
            assert_refused(&scratch, &format!("--plan={format} {options}"), words);
        };
        refused("-n 2 --bind none", &["--bind none"]);
        refused("-n 4096", &["one after another", "--oversubscribe"]);
        let many = scratch.dcrun(&format!("--plan={format} -n 2 --oversubscribe --bind map_cpu:{one}"));
        assert!(many.run().assert_status(0).stdout_text().lines().count() >= 1);
    }
    let ask = |options: &str| scratch.dcrun(options).env("HWLOC_SYNTHETIC", MACHINE).run().assert_status(125);
    ask("-n 2 -c 2 --plan=map_cpu").assert_stderr_line(&["rank 0 has CPUs", "--plan=rankfile"]);
    ask("-n 2 --bind thread --plan=rankfile").assert_stderr_line(&["a part of a core", "--plan=map_cpu"]);
}

/// mpirun binds ranks as the rankfile says.
#[test]
fn mpirun_takes_the_rankfile() {
    let test_dir = TestDir::new();
    let version = std::process::Command::new("mpirun.openmpi").arg("--version").output();
    if version.is_err() || allowed_cpus().len() < 2 {
        dc_test_support::skip!("there is no mpirun.openmpi (Debian package openmpi-bin), or one CPU only");
        return;
    }
    let ranks = allowed_cpus().len();
    let file = test_dir.write(
        "ranks",
        test_dir.dcrun(&format!("-n {ranks} --plan=rankfile")).run().assert_status(0).stdout_text(),
    );
    let show =
        r#"echo "$OMPI_COMM_WORLD_RANK $(sed -n 's/^Cpus_allowed_list:[[:space:]]*//p' /proc/self/status)""#;
    let ask = test_dir
        .command("mpirun.openmpi")
        .args(&format!("-n {ranks} --rankfile"))
        .arg(&file)
        .args("sh -c")
        .arg(show);
    let ask = ask.env("OMPI_ALLOW_RUN_AS_ROOT", "1").env("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1");
    let done = ask.run().assert_status(0);
    let planned = subtasks(&test_dir.dcrun(&format!("-n {ranks} --plan --json")).run().assert_status(0));
    for subtask in planned {
        let cpus = dc_integration::rank_environment::parse_cpu_list;
        let rank = format!("{} ", subtask["rank"]);
        let found = done.stdout_text().lines().find_map(|line| line.strip_prefix(&rank).map(cpus)).unwrap();
        assert_eq!(
            found.iter().map(|cpu| *cpu as usize).collect::<Vec<_>>(),
            numbers(&subtask["cpus"]),
            "{done}"
        );
    }
}

#[test]
fn plan_without_format_prints_the_default_plan() {
    let test_dir = TestDir::new();
    for options in ["--plan metis", "--plan -n 2 ./mom", "--plan"] {
        let done = test_dir.dcrun(options).run().assert_status(0);
        assert!(done.stdout_text().contains("predicted makespan"), "{options}: {done}");
    }
    assert_refused(&test_dir, "--plan=metis --json", &["--json", "--plan=FORMAT"]);
    let unknown = test_dir.dcrun("--plan=gpmetis").run().assert_status(125);
    unknown.assert_stderr_line(&["gpmetis", "metis, mom, mitgcm"]);
}
