//! What jobs use, and what they were submitted with: sstat, seff and sacct.

use super::{OneHostCluster, SlurmCommandCluster, WAITS};

#[test]
fn sstat_seff_and_sacct_show_usage_and_submission() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    // Each dd holds 40 MiB for as long as the reader of its pipe waits.
    let task = format!(
        "head -c 8M /dev/zero >/dev/null; dd if=/dev/zero bs=40M count=1 status=none | {WAITS}; true"
    );
    let script = format!("#!/bin/sh\nsrun sh -c '{task}'\n");
    std::fs::write(site.0.path("job.sh"), &script).unwrap();
    site.submit("-n2 -w n1 --mem 1G -t 600 -o %x-%N.log job.sh one", 1);
    let in_range = |text: &str, mib: std::ops::Range<u64>| {
        let kib = text.strip_suffix('K').and_then(|it| it.parse::<u64>().ok());
        assert!(kib.is_some_and(|kib| mib.contains(&(kib >> 10))), "{text}");
    };
    site.wait_for_output("sstat -nP --noconvert -j 1 -o averss | grep -c '^4....K'", "1\n");
    site.assert_output("sstat -nP 1 -o jobid,ntasks,maxrssnode", "1.0|2|n1\n");
    site.wait_for_output("sstat -anP -j 1 -o jobid,maxrsstask", "1.batch|0\n1.0|\n");
    site.assert_output(
        "sstat -nP -j 1.batch,9 -o jobid",
        "1.batch\nsstat: error: couldn't get steps for job 9\n",
    );
    site.assert_output("sstat", "sstat: error: You didn't give me any jobs to stat.\n[1]");
    site.assert_output("seff 1 | grep -c -e '^State: RUNNING$' -e ^WARNING", "2\n");
    site.submit("-H --wrap true", 3);
    site.assert_output("seff 3 | tail -n 1", "Efficiency not available for jobs in the PENDING state.\n");
    site.assert_output("touch go; seff 9", "Job not found.\n[2]");

    site.wait_for_output("sacct -nXP -j 1 -o state", "COMPLETED\n");
    site.assert_output("sstat -n -j 1", "sstat: error: No steps running for job 1\n");
    let step = site.sh("sacct -nP --noconvert -j 1.0 -o maxrss,averss,tresusageintot,avediskread,maxrssnode");
    let [largest, mean, total, read, "n1"] = step.trim().split('|').collect::<Vec<_>>()[..] else {
        panic!("{step}")
    };
    [largest, mean].into_iter().for_each(|text| in_range(text, 40..50));
    in_range(total.rsplit_once("mem=").unwrap().1, 80..100);
    assert!(read.starts_with("48.") && read.ends_with('M'), "{step}");
    let seff = site.sh("seff 1");
    let used: f64 = seff
        .split("Memory Utilized: ")
        .nth(1)
        .and_then(|it| it.split_once(" MB")?.0.parse().ok())
        .expect(&seff);
    assert!((80.0..130.0).contains(&used), "{seff}");
    for line in [
        "State: COMPLETED (exit code 0)\nNodes: 1\nCores per node: 2\n",
        "% of 1.00 GB (1.00 GB/node)\n",
        "--time=00:05:00",
    ] {
        assert!(seff.contains(line), "{seff}");
    }
    let dir = site.sh("pwd -P");
    let dir = dir.trim();
    site.assert_output(
        "sacct -nXP -j 1 -o workdir,stdout,submitline",
        &format!("{dir}|{dir}/job.sh-n1.log|sbatch job.sh one\n"),
    );
    site.assert_output("sacct -B -j 1", &format!("Batch Script for 1\n{}\n{script}\n", "-".repeat(80)));
}

#[test]
fn reports_count_the_tasks_and_ranks_that_still_run() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    site.assert_output("sbatch -Q -J tasks -a 1-2 --wrap \"$WAITS\"", "");
    site.assert_output("dcrun --detach -J ranks -n 2 sh -c \"$WAITS\" >/dev/null 2>&1", "");
    for name in ["tasks", "ranks"] {
        let core_ms =
            format!("dcacct --by user --name {name} --json | grep -o '\"core_ms\": *[0-9]*' | tr -dc 0-9");
        site.wait_for_output(&format!("test 0$({core_ms}) -ge 2000 && echo counted"), "counted\n");
    }
    site.assert_output("squeue -hr -o %T | uniq -c | xargs; touch go", "3 RUNNING\n");
}

#[test]
fn a_task_without_a_request_is_charged_for_the_memory_that_its_budget_has_left_it() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    let tables =
        "[[queues]]\nname = 'q'\ncharge_per_gib = 1000\n[[accounts]]\nname = 'a'\nusers = 'all'\nbudget = 2";
    site.assert_output(&format!("echo \"{tables}\" >>dc.toml; dcctl reload >/dev/null"), "");
    site.assert_output("sbatch -QW -t 60 -a 1 --wrap true", "");
    let billing = site.sh("dcacct -nP -j 1_1 -o billing");
    assert!(matches!(billing.trim().parse(), Ok(1.0..=2.0)), "{billing}");
}
