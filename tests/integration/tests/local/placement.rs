//! Placement of ranks: the values of `--bind`, the orders of `-m`, and memory. Checked on this machine as kernels see
//! it, and for described machines from the plan.

use dc_integration::command::FinishedCommand;
use dc_integration::rank_environment::{RankEnvironment, allowed_cpus};
use dc_integration::{TestDir, fixture};
use std::collections::BTreeMap;

/// Two CPUs for the tests below; `None`, with a message, on a machine with only one.
fn two_cpus() -> Option<(u32, u32)> {
    match allowed_cpus().as_slice() {
        [first, second, ..] => Some((*first, *second)),
        _ => {
            dc_test_support::skip!("one CPU only, there is nothing to choose from");
            None
        }
    }
}

fn cpus_by_rank(done: &FinishedCommand) -> BTreeMap<u32, Vec<u32>> {
    RankEnvironment::by_rank(done).iter().map(|(rank, shown)| (*rank, shown.cpus())).collect()
}

#[test]
fn rank_gets_the_requested_cpus() {
    let Some((first, second)) = two_cpus() else { return };
    let test_dir = TestDir::new();
    let swapped = format!("-l -n 2 --bind verbose,map_cpu:{second},{first}");
    let done = test_dir.dcrun(&swapped).arg(fixture("show")).run().assert_status(0);
    assert_eq!(cpus_by_rank(&done), BTreeMap::from([(0, vec![second]), (1, vec![first])]));
    let done = done.assert_stderr_line(&["bind: rank 0, subtask 0,", &format!("CPUs {second} (mask")]);
    // The printed binding is accepted as input: as numbers, and as a mask.
    let printed = done.stderr_text();
    let line = printed.lines().find(|line| line.contains("bind: rank 0")).unwrap();
    let mask = line.rsplit_once("(mask ").unwrap().1.trim_end_matches(')');
    let cpus = line.rsplit_once("CPUs ").unwrap().1.split(' ').next().unwrap();
    for again in [format!("mask_cpu:{mask}"), format!("map_cpu:{cpus}")] {
        let done = test_dir
            .dcrun(&format!("-l -n 1 --cpu-bind={again}"))
            .arg(fixture("show"))
            .run()
            .assert_status(0);
        assert_eq!(cpus_by_rank(&done)[&0], [second], "{again}");
    }
    let both = format!("-l -n 1 --bind mask_cpu:{:x}", 1u64 << first | 1u64 << second);
    let done = test_dir.dcrun(&both).arg(fixture("show")).run().assert_status(0);
    assert_eq!(cpus_by_rank(&done)[&0], [first, second]);
}

#[test]
fn ranks_mapped_to_one_cpu_take_turns() {
    let Some((first, _)) = two_cpus() else { return };
    let test_dir = TestDir::new();
    // Only one rank at a time uses the CPU: none finds another one's directory.
    let kernel = "mkdir here || exit 3; grep -q Cpus /proc/self/status; rmdir here";
    test_dir.dcrun(&format!("-n 4 --bind map_cpu:{first}")).shell_kernel(kernel).run().assert_status(0);
    let shared = format!("-l -n 3 --oversubscribe --bind map_cpu:{first}*3");
    let done = test_dir.dcrun(&shared).arg(fixture("show")).run().assert_status(0);
    assert_eq!(cpus_by_rank(&done), (0..3).map(|rank| (rank, vec![first])).collect());
}

#[test]
fn unavailable_cpus_are_named() {
    let Some((first, second)) = two_cpus() else { return };
    let test_dir = TestDir::new();
    let refused = |line: &str, parts: &[&str]| {
        test_dir.dcrun(line).run().assert_status(125).assert_stderr_line(parts);
        test_dir.assert_no_leftovers();
    };
    refused(
        &format!("-n 2 --bind map_cpu:{first},60000 true"),
        &["CPU 60000", "entry 1", &first.to_string()],
    );
    refused(&format!("-n 2 --bind map_cpu:{first},{first} true"), &["ranks 0 and 1", "--oversubscribe"]);
    refused(&format!("-n 1 -c 2 --bind map_cpu:{first} true"), &["rank 0", "needs 2"]);
    refused("-n 2 --bind board true", &["board", "socket"]);
    refused("-n 2 -m plane=2 true", &["plane=2", "map_cpu"]);
    refused("-n 2 --mem lots true", &["--mem lots", "K, M, G or T"]);
    refused("-n 2 --mem 1G --mem-per-cpu 1G true", &["--mem-per-cpu"]);
    let line = format!("-c {second} dcrun -n 1 --bind map_cpu:{first} true");
    let narrow = test_dir.command("taskset").args(&line).run().assert_status(125);
    narrow.assert_stderr_line(&[&format!("CPU {first},"), &format!("CPUs {second}")]);
}

#[test]
fn resume_keeps_cpu_map_or_reports_why_not() {
    let Some((first, second)) = two_cpus() else { return };
    let test_dir = TestDir::new();
    let line = format!("--spool job --restarts 0 -n 1 --bind verbose,map_cpu:{second} -m block --mem 1M");
    test_dir.write("fails", "");
    test_dir
        .dcrun(&line)
        .shell_kernel("test ! -e fails && grep Cpus_allowed_list /proc/self/status")
        .run()
        .assert_status(1);
    std::fs::remove_file(test_dir.path("fails")).unwrap();
    let narrow =
        test_dir.command("taskset").args(&format!("-c {first} dcrun --resume job")).run().assert_status(125);
    narrow.assert_stderr_line(&[&format!("CPU {second},"), &format!("CPUs {first}")]);
    let done = test_dir.dcrun("--resume job").run().assert_status(0);
    assert!(done.stdout_text().ends_with(&format!("\t{second}\n")), "{done}");
    done.assert_stderr(&["bind: rank 0, subtask 0,"]);
}

#[test]
fn openmp_follows_the_binding() {
    let Some((first, second)) = two_cpus() else { return };
    let test_dir = TestDir::new();
    let omp = |line: &str| {
        let done = test_dir.dcrun(&format!("-l -n 1 {line}")).arg(fixture("show")).run().assert_status(0);
        let shown = &RankEnvironment::by_rank(&done)[&0];
        let var = |name: &str| shown.env(name).unwrap_or("-").to_owned();
        [var("OMP_NUM_THREADS"), var("OMP_PLACES"), var("OMP_PROC_BIND")]
    };
    let mask = format!("--bind mask_cpu:{:x}", 1u64 << first);
    assert_eq!(omp(&mask), ["1", &format!("{{{first}}}"), "close"]);
    assert_eq!(omp("--bind none -c 2"), ["2", "-", "-"]);
    let thread = omp("--bind thread -c 2");
    assert_eq!((thread[0].as_str(), thread[2].as_str()), ("2", "false"));
    assert!(!thread[1].contains("},{"), "the first thread keeps both CPUs: {thread:?}");
    for word in ["numa", "socket"] {
        let [threads, places, bound] = omp(&format!("--bind {word}"));
        assert_eq!((threads.as_str(), bound.as_str()), ("1", "close"));
        let both = [first, second].iter().all(|cpu| places.contains(&cpu.to_string()));
        assert!(both && !places.contains("},{"), "one place of all: {places}");
    }
}

/// The CPUs of each rank, from a plan for another machine.
fn planned_cpus(test_dir: &TestDir, machine: &str, line: &str) -> Vec<String> {
    let ask = test_dir.dcrun(&format!("--plan --json {line}")).env("HWLOC_SYNTHETIC", machine);
    let done = ask.run().assert_status(0);
    let mut ranks = BTreeMap::new();
    for line in done.stdout_text().lines() {
        let object: serde_json::Value = serde_json::from_str(line).unwrap();
        if let Some(rank) = object["rank"].as_u64() {
            let cpus: Vec<String> =
                object["cpus"].as_array().unwrap().iter().map(|cpu| cpu.to_string()).collect();
            ranks.insert(rank, cpus.join(","));
        }
    }
    ranks.into_values().collect()
}

/// Two packages with two NUMA domains of 8 GiB each; each domain has two cores of two threads.
const MACHINE: &str = "pack:2 numa:2(memory=8589934592) core:2 pu:2";

#[test]
fn ranks_follow_the_requested_distribution() {
    let test_dir = TestDir::new();
    let seen = |line: &str| planned_cpus(&test_dir, MACHINE, line).join(" ");
    assert_eq!(seen("-n 4"), "0,1 4,5 8,9 12,13");
    assert_eq!(seen("-n 4 -m block"), "0,1 2,3 4,5 6,7");
    assert_eq!(seen("-n 4 -m cyclic"), "0,1 8,9 4,5 12,13");
    assert_eq!(seen("-n 4 -m block:cyclic"), "0,1 8,9 4,5 12,13");
    assert_eq!(seen("-n 4 -m block --bind thread"), "0 1 2 3");
    assert_eq!(seen("-n 2 --bind socket -m cyclic"), "0,1,2,3,4,5,6,7 8,9,10,11,12,13,14,15");
    assert_eq!(seen("-n 2 --bind numa -m block"), "0,1,2,3 0,1,2,3");
    assert_eq!(seen("-n 3 --bind mask_cpu:0xf000,0x3"), "12,13,14,15 0,1 12,13,14,15");
    assert_eq!(seen("-n 2 --bind map_cpu:14-15"), "14 15");
}

#[test]
fn rank_memory_is_charged_to_its_numa_domain() {
    let test_dir = TestDir::new();
    let slots = |line: &str| {
        let ask = test_dir.dcrun(&format!("--plan --json {line}")).env("HWLOC_SYNTHETIC", MACHINE);
        let out = ask.run().assert_status(0).stdout_text();
        let plan: serde_json::Value = out
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .find(|o: &serde_json::Value| o["event"] == "plan")
            .unwrap();
        (plan["slots"].as_u64().unwrap(), plan["makespan"].as_u64().unwrap())
    };
    assert_eq!(slots("-n 8"), (8, 1));
    assert_eq!(slots("-n 8 --mem 4G"), (8, 1), "two in each of four domains");
    assert_eq!(slots("-n 8 --mem 5G"), (4, 2), "one in each");
    assert_eq!(slots("-n 8 --mem-per-cpu 2G -c 2"), (4, 2));
    assert_eq!(slots("-n 8 --mem 9G"), (3, 3), "more than a domain has: from all of the machine's 32 GiB");
    let ask = test_dir.dcrun("--plan -n 2 --mem 33G").env("HWLOC_SYNTHETIC", MACHINE);
    ask.run().assert_status(125).assert_stderr_line(&["subtask 0", "33G", "32G", "--mem"]);
}

#[test]
fn ranks_wait_for_free_memory() {
    let Some(_) = two_cpus() else { return };
    let test_dir = TestDir::new();
    // A little more than half of the kernel's memory; limits of control groups may lower the total.
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap();
    let total_kib: u64 = meminfo.split_whitespace().nth(1).unwrap().parse().unwrap();
    let kernel = "mkdir here || exit 3; grep -q Cpus /proc/self/status; rmdir here";
    let half = total_kib / 2 + 4096;
    let ask = test_dir.dcrun(&format!("-n 6 --mem {half}K")).shell_kernel(kernel);
    let done = ask.run();
    if done.code() == 125 && done.stderr_text().contains("needs") {
        dc_test_support::skip!("a group's limit leaves less than half of the memory");
        return;
    }
    done.assert_status(0);
}
