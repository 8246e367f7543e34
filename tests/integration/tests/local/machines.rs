//! Machines that exist only as descriptions: drawn by a plan, never run on. `DC_REWRITE=1` rewrites the
//! expected pictures; review the differences.

use dc_integration::events::parse_events;
use dc_integration::rank_environment::allowed_cpus;
use dc_integration::{TestDir, only_event, workspace_root};
use serde_json::Value;
use std::path::PathBuf;

fn topology_file(name: &str) -> PathBuf {
    workspace_root().join(format!("crates/host/tests/machines/{name}.xml"))
}

/// Compares with the expected picture of that name, and checks the maximum width.
fn check_picture(name: &str, picture: &str) {
    assert!(picture.lines().all(|line| line.chars().count() <= 80), "wider than 80 columns:\n{picture}");
    let path = workspace_root().join(format!("tests/integration/tests/local/pictures/{name}.txt"));
    if std::env::var_os("DC_REWRITE").is_some() {
        std::fs::write(&path, picture).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap();
    assert!(picture == expected, "{name} is another picture now:\n{picture}\nand was\n{expected}");
}

/// The picture: the text between the first two empty lines.
fn picture(page: &str) -> String {
    let lines = page.lines().skip_while(|line| !line.is_empty()).skip(1).take_while(|line| !line.is_empty());
    lines.map(|line| format!("{line}\n")).collect()
}

/// Seven blocks of 90 to 110 cells in a list, two of them with two cores, and one without cells.
const LIST: &str = "a 100\nb 90 2\nc 110\nd 105\nnone 0\ne 95\nf 98 2\ng 97\n";

#[test]
fn described_machines_are_drawn() {
    let test_dir = TestDir::new();
    test_dir.write("list", LIST);
    for name in
        ["memory-only", "no-cores", "offline", "asymmetric", "hybrid", "hidden", "packages", "first-format"]
    {
        let ask = test_dir.dcrun("-q --subtasks list -n 8 --plan").env("LC_ALL", "C.UTF-8");
        let done = ask.env("HWLOC_XMLFILE", topology_file(name)).run().assert_status(0);
        assert_eq!(done.stderr_text(), "");
        check_picture(name, &picture(&done.stdout_text()));
    }
    test_dir.assert_no_leftovers();
}

#[test]
fn synthetic_machines_are_drawn() {
    let test_dir = TestDir::new();
    test_dir.write("list", (0..150).map(|i| format!("s{i} {}\n", 1000 + i * 7 % 90)).collect::<String>());
    for (name, line, words) in [
        ("synthetic-64", "pack:2 numa:4 l3:2 core:4 pu:2", "-n 150"),
        ("synthetic-128", "pack:2 l3:8 core:8 pu:1", "-n 150"),
        ("synthetic-128-threads", "pack:2 numa:1 l3:8 core:8 pu:2", "-n 150"),
        ("synthetic-128-idle", "pack:2 numa:1 l3:8 core:8 pu:2", "-n 9"),
        ("synthetic-256", "pack:2 numa:2 l3:8 core:8 pu:2", "-n 150"),
        ("synthetic-4096", "pack:32 numa:2 l3:8 core:8 pu:2", "-n 150"),
        ("synthetic-wide", "pack:250 core:2 pu:2", "-n 150"),
    ] {
        let ask = test_dir.dcrun(&format!("--subtasks list {words} --plan")).env("LC_ALL", "C.UTF-8");
        let done = ask.env("HWLOC_SYNTHETIC", line).run().assert_status(0);
        let picture = picture(&done.stdout_text());
        assert!(picture.lines().count() <= 210, "{} lines", picture.lines().count());
        check_picture(name, &picture);
    }
}

#[test]
fn machine_picture_is_ascii_without_utf8() {
    let test_dir = TestDir::new();
    test_dir.write("list", LIST);
    for (variable, value) in [("LC_ALL", "C"), ("LC_ALL", "POSIX"), ("LC_ALL", "de_DE.ISO-8859-1")] {
        let ask = test_dir.dcrun("--subtasks list -n 8 --bind none --plan").env(variable, value);
        let done = ask.env("HWLOC_XMLFILE", topology_file("memory-only")).run().assert_status(0);
        assert!(done.stdout_text().is_ascii(), "{done}");
        check_picture("ascii", &picture(&done.stdout_text()));
    }
}

fn numbers(value: &Value, field: &str) -> u64 {
    value[field].as_u64().unwrap_or_else(|| panic!("no {field} in {value}"))
}

/// The subtasks in the JSON of the machine add up to the job on every level.
#[test]
fn machine_json_adds_up_on_every_level() {
    let test_dir = TestDir::new();
    test_dir.write("list", LIST);
    let ask = test_dir
        .dcrun("--subtasks list -n 8 --plan --json")
        .env("HWLOC_XMLFILE", topology_file("memory-only"));
    let events = parse_events(&ask.run().assert_status(0).stdout_text());
    assert_eq!((&events[0]["event"], &events[1]["event"]), (&"plan".into(), &"machine".into()));
    let machine = only_event(&events, "machine");
    assert_eq!((&machine["host"], &machine["described_by"]), (&"amber".into(), &"HWLOC_XMLFILE".into()));
    let mut cores = 0;
    let mut total = 0;
    for package in machine["packages"].as_array().unwrap() {
        let domains = package["domains"].as_array().unwrap();
        assert_eq!(
            domains.iter().map(|d| numbers(d, "cells_total")).sum::<u64>(),
            numbers(package, "cells_total")
        );
        for domain in domains {
            let inner = domain["cores"].as_array().unwrap();
            assert_eq!(
                inner.iter().map(|c| numbers(c, "cells_total")).sum::<u64>(),
                numbers(domain, "cells_total")
            );
            assert_eq!(numbers(domain, "memory_bytes"), 96 << 30);
            cores += inner.len() as u64;
            total += numbers(domain, "cells_total");
        }
    }
    let plan = only_event(&events, "plan");
    assert_eq!((cores, total), (numbers(plan, "cores"), numbers(plan, "cells_total")));
    let far = machine["memory_only"].as_array().unwrap();
    let far: Vec<_> =
        far.iter().map(|node| (numbers(node, "numa"), node["kind"].as_str().unwrap())).collect();
    assert_eq!(far, [(0, "CXL-DRAM"), (1, "HBM"), (3, "HBM")]);
}

/// This machine, restricted to the CPUs that may be used: the others are mentioned but not drawn.
#[test]
fn local_machine_picture_shows_only_allowed_cpus() {
    let test_dir = TestDir::new();
    let last = allowed_cpus().pop().unwrap();
    let ask = test_dir.command("taskset").args(&format!("-c {last} dcrun -n 3 --plan")).env("LC_ALL", "C");
    let done = ask.run().assert_status(0);
    let drawn = picture(&done.stdout_text());
    assert!(drawn.contains(&format!("cpu {last}")) && drawn.contains("rank 0 +2"), "{drawn}");
    for other in allowed_cpus().into_iter().filter(|cpu| *cpu != last) {
        assert!(!drawn.contains(&format!("cpu {other} ")), "{drawn}");
    }
    if allowed_cpus().len() > 1 {
        assert!(drawn.contains("not used: CPUs "), "{drawn}");
    } else {
        dc_test_support::skip!("unused CPUs: there is one CPU");
    }
}

#[test]
fn job_does_not_run_on_a_foreign_topology() {
    let test_dir = TestDir::new();
    let script = r#"echo ran >>"$NOTES""#;
    let refused = |variable: &str, value: &str, word: &str| {
        let done = test_dir.dcrun("-n 2").shell_kernel(script).env(variable, value).run().assert_status(125);
        let lines: Vec<_> = done.stderr_text().lines().map(str::to_owned).collect();
        assert!(lines.len() == 1 && lines[0].contains(word) && lines[0].contains("--plan"), "{done}");
    };
    refused("HWLOC_SYNTHETIC", "core:2 pu:1", "HWLOC_SYNTHETIC");
    refused("HWLOC_XMLFILE", topology_file("packages").to_str().unwrap(), "HWLOC_XMLFILE");
    refused("HWLOC_XMLFILE", "/nonexistent", "HWLOC_XMLFILE");
    refused("HWLOC_THISSYSTEM", "0", "HWLOC_THISSYSTEM");
    assert!(test_dir.log().is_empty());
    test_dir.assert_no_leftovers();
    // A job that began on this machine cannot be resumed on another one.
    let failing =
        test_dir.dcrun("-n 1 --spool job").shell_kernel("dcspool save --step 1 </dev/null; exit 3").run();
    failing.assert_status(3);
    let ask = test_dir.dcrun("--resume job").env("HWLOC_SYNTHETIC", "pu:4");
    assert!(ask.run().assert_status(125).stderr_text().contains("HWLOC_SYNTHETIC"));
    // A description that the user declares to be this machine's.
    let cpus = allowed_cpus().pop().unwrap() + 1;
    let ask = test_dir.dcrun("-n 1").shell_kernel(script).env("HWLOC_THISSYSTEM", "1");
    ask.env("HWLOC_SYNTHETIC", format!("core:{cpus} pu:1")).run().assert_status(0);
    assert_eq!(test_dir.log().len(), 1);
}

#[test]
fn invalid_topology_gives_one_line_error() {
    let test_dir = TestDir::new();
    test_dir.write("cut.xml", "<?xml version=\"1.0\"?>\n<topology version=\"2.0\">\n  <object");
    test_dir
        .write("other.xml", "<?xml version=\"1.0\"?>\n<topology version=\"2.0\">\n  <obj/>\n</topology>\n");
    for (variable, value) in [
        ("HWLOC_XMLFILE", "cut.xml"),
        ("HWLOC_XMLFILE", "other.xml"),
        ("HWLOC_XMLFILE", "none.xml"),
        ("HWLOC_XMLFILE", "/dev/zero"),
        ("HWLOC_SYNTHETIC", "no such machine"),
        ("HWLOC_SYNTHETIC", "pu:9999999"),
    ] {
        let done = test_dir.dcrun("-n 2 --plan").env(variable, value).run().assert_status(125);
        assert!(done.stdout_text().is_empty(), "never this machine instead: {done}");
        let lines: Vec<_> = done.stderr_text().lines().map(str::to_owned).collect();
        assert!(lines.len() == 1 && lines[0].starts_with(&format!("dcrun: {variable}={value}: ")), "{done}");
    }
}
