//! The tutorial and the manual pages' examples, typed as shown, with installed commands.

use dc_integration::installation::{Installation, man_page_blocks};
use dc_integration::{OneHostCluster, built_path, until, workspace_root};
use nix::sys::signal::Signal;
use std::fs;

/// Waits until this subtask has a checkpoint.
fn wait_for_checkpoint(at: &Installation, subtask: u32) {
    until("a checkpoint", || {
        let jobs = at.test_dir.job_dirs().into_iter();
        jobs.map(|job| job.join(format!("ckpt/{subtask:08}")))
            .find(|dir| fs::read_dir(dir).is_ok_and(|mut e| e.next().is_some()))
    });
}

/// Runs a crontab line's command as cron does.
fn cron_command(at: &Installation, line: &str) -> dc_integration::TestCommand {
    let command = line.splitn(6, ' ').last().unwrap();
    at.test_dir.command("sh").dir("/").env("PATH", "/usr/bin:/bin").arg("-c").arg(command)
}

#[test]
fn tutorial_runs_as_written() {
    let at = Installation::new();
    for (name, page) in [("kernel.c", "dcspool.3"), ("kernel.py", "dcspool-python.3")] {
        at.write(name, &man_page_blocks(page, Some("EXAMPLES"))[0].text);
    }
    let mut all = man_page_blocks("dc-tutorial.7", None);
    // science.rs, torch.rs and the tests of named arrays type these sections.
    for section in ["FROM NETCDF TO A MAP", "PYTORCH", "A STENCIL IN FORTRAN"] {
        let elsewhere = man_page_blocks("dc-tutorial.7", Some(section));
        all.retain(|block| elsewhere.iter().all(|other| other.text != block.text));
    }
    let is_cron = |text: &str| text.starts_with(|c: char| c.is_ascii_digit()) && text.contains("* * *");
    for block in all.iter().filter(|block| block.commands().is_empty() && !is_cron(&block.text)) {
        at.write(&block.file, &block.text);
    }
    let mut typed = 0;
    for block in &all {
        let commands = block.commands();
        typed += commands.len();
        match &commands[..] {
            [] if is_cron(&block.text) => {
                let night = cron_command(&at, block.text.trim_end()).start();
                let (dir, result) = (at.dir.join("night"), at.dir.join("night.csv"));
                until("the night's job", || (dir.exists() || result.exists()).then_some(()));
                night.signal(Signal::SIGTERM);
                let _ = night.finish();
                // The job may have finished before the signal arrived.
                cron_command(&at, block.text.trim_end()).run().assert_status(0);
                assert!(!dir.exists());
                assert_eq!(at.read("night.csv"), at.read("sweep.csv"));
                assert_eq!(cron_command(&at, block.text.trim_end()).run().assert_status(0).stderr_text(), "");
            }
            // The second command is typed at another terminal.
            [run, kill] if kill.starts_with("kill ") => {
                let running = at.sh(run).start();
                wait_for_checkpoint(&at, 1);
                at.run_ok(kill);
                let done = running.finish().assert_status(0);
                done.assert_stderr(&[
                    "killed by signal 9 (SIGKILL)",
                    "; resumes from step",
                    "results are merged into",
                ]);
                assert_eq!(at.read("sums.txt"), "22140\n".repeat(4));
                let again = at.sh(&format!("exec {run}")).start();
                wait_for_checkpoint(&at, 0);
                again.signal(Signal::SIGINT);
                again.finish().assert_status(130).assert_stderr(&["resume with: dcrun --resume"]);
            }
            [resume] if resume == "dcrun --resume" => {
                at.run_ok(resume).assert_stderr(&["resuming count.sh", "results are merged into"]);
                assert_eq!(at.read("sums.txt"), "22140\n".repeat(4));
            }
            [train] if train.ends_with("train.py") => {
                let out = at.run_ok(train).stdout_text();
                assert!(out.ends_with("weight 2.8125\n") && out.lines().count() == 3, "{out}");
            }
            [list] if list == "dcrun --list" => {
                let listed = at.run_ok(list).stdout_text();
                let states = listed.lines().skip(1).map(|row| row.split_whitespace().next().unwrap());
                assert!(
                    states.clone().count() >= 3 && states.into_iter().all(|state| state == "done"),
                    "{listed}"
                );
            }
            commands => {
                let done = at.run_ok(&commands.join("\n"));
                if commands.iter().any(|command| command == "cat sweep.csv") {
                    let rows: Vec<String> = done
                        .stdout_text()
                        .lines()
                        .map(|row| row.rsplit_once(',').unwrap().0.to_owned())
                        .collect();
                    assert_eq!(
                        rows,
                        ["1,1", "1,10", "1,100", "2,1", "2,10", "2,100", "5,1", "5,10", "5,100"]
                    );
                }
            }
        }
    }
    assert_eq!(at.run_ok("wc -l <roots; tail -n 1 roots").stdout_text(), "1000000\n1000\n");
    assert_eq!(at.read("primes"), "9592\n");
    assert!(typed > 15, "{typed} commands");
    let rows = at.run_ok("tail -c 128 rows.npy | od -An -tu1 -w16").stdout_text();
    assert!(
        rows.lines().next().unwrap().split_whitespace().all(|cell| cell == "0" || cell == "255"),
        "{rows}"
    );
    assert!(
        rows.lines().last().unwrap().split_whitespace().all(|cell| cell == "7" || cell == "255"),
        "{rows}"
    );
    at.test_dir.assert_no_processes();
}

/// Creates the files that the examples of dcrun(1) assume.
fn prepare(at: &Installation) {
    const KERNEL: &str = "#!/bin/sh\nhead -c $((4 * DC_CELLS)) /dev/zero | dcspool result --dtype f4\n";
    at.write("kernel", KERNEL);
    at.write("member", KERNEL);
    at.write("program", "#!/bin/sh\necho $DC_SUBTASK\n");
    at.write("model", "#!/bin/sh\necho energy=$2\n");
    at.write("runs.csv", "eta,nu\n0.5,1\n0.25,2\n");
    at.write("list", "a 5\nb 4\nc 3\nd 2\n");
    at.write("sea-mask.pbm", &format!("P1\n16 8\n{}", "1111111111111110\n".repeat(8)));
    (0..4).for_each(|subtask| at.write(&format!("in.{subtask}"), "x\n"));
}

#[test]
fn single_machine_man_page_examples_run() {
    const OTHER: &str = "pack:1 numa:2(memory=500GB) core:8 pu:1";
    let at = Installation::new();
    prepare(&at);
    for (page, least) in [("dcrun.1", 12), ("dcspool.1", 1), ("dc-kernel.7", 1), ("dc-spool.5", 2)] {
        let mut typed = 0;
        for block in man_page_blocks(page, Some("EXAMPLES")) {
            if block.commands().is_empty() {
                at.write("kernel.sh", &block.text);
            }
            for command in block.commands() {
                typed += 1;
                // These need more cores and memory than a test machine has: only their plan is checked.
                if command.contains("--bind ") || command.contains("--mem ") {
                    let plan = command.replacen("dcrun", "dcrun --plan", 1);
                    at.sh(&plan).env("HWLOC_SYNTHETIC", OTHER).run().assert_status(0);
                    continue;
                }
                if command == "dcrun --resume" {
                    at.write("late", "#!/bin/sh\ntest $DC_RANK = 0 || test -e come\n");
                    at.sh("dcrun -n 2 --keep-going ./late").run().assert_status(1);
                    at.write("come", "");
                }
                if command.ends_with(" DIR") && at.test_dir.job_dirs().is_empty() {
                    at.sh("rm come; dcrun -n 2 --keep-going ./late").run().assert_status(1);
                }
                let of_job = || format!(" {}", at.test_dir.wait_for_job_dir().display());
                let command =
                    if command.ends_with(" DIR") { command.replace(" DIR", &of_job()) } else { command };
                at.run_ok(&command);
            }
        }
        assert!(typed >= least, "{page}: {typed} commands");
    }
    assert_eq!(
        at.read("all.txt"),
        "0123".split("").filter(|s| !s.is_empty()).map(|s| format!("subtask {s}\n")).collect::<String>()
    );
    at.test_dir.assert_no_processes();
}

/// Starts a cluster with room for any example, and lets the installed commands use it.
pub fn with_cluster(at: &Installation) -> OneHostCluster {
    let mut cluster = OneHostCluster::without_nodes();
    let config = fs::read_to_string(cluster.path("dc.toml")).unwrap().replace("core:2", "core:8");
    fs::write(cluster.path("dc.toml"), &config).unwrap();
    // An example may add to the file, and let the scheduler read it again.
    fs::hard_link(cluster.path("dc.toml"), at.dir.join("dc.toml")).unwrap();
    ["n1", "n2"].iter().for_each(|name| cluster.spawn("dcd", &["--name", name]));
    until("two nodes", || (cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
    cluster
}

/// All commands of a page's examples, as a script that stops at the first failure.
fn examples_script(page: &str) -> String {
    let commands = man_page_blocks(page, Some("EXAMPLES")).into_iter().flat_map(|block| block.commands());
    format!("set -e\n{}", commands.collect::<Vec<_>>().join("\n"))
}

#[test]
fn batch_accounting_and_cron_examples_run() {
    let at = Installation::new();
    let cluster = with_cluster(&at);
    ["job.sh", "next.sh", "kernel"].iter().for_each(|name| at.write(name, "#!/bin/sh\n"));
    at.run_ok(&examples_script("dcbatch.1"));
    // Four scripts and the dcrun in one of them.
    until("five jobs", || {
        (cluster.json_rows("dcqueue", &["-t", "completed"], "jobs").len() == 5).then_some(())
    });
    at.run_ok("for job in 6 7 8 9 10 11 12; do dcrun -q true || exit; done");
    let books = at.run_ok(&examples_script("dcacct.1")).stdout_text();
    assert!(books.lines().any(|line| line.trim_start().starts_with("12 ")), "{books}");
    at.write("table", &man_page_blocks("dccron.1", Some("EXAMPLES"))[0].text);
    let runs = at.run_ok("dccron table && dcqueue --cron && dccron -r").stdout_text();
    assert!(runs.contains("forecast") && runs.contains("fetch"), "{runs}");
}

#[test]
fn mpi_man_page_examples_run() {
    let Some(kernel) = dc_integration::mpi_fixture("mpi_parts", "mpicc.openmpi") else { return };
    let at = Installation::new();
    let _cluster = with_cluster(&at);
    let prepare = r#"ln -s "$1/examples" .; cp "$2" ocean; cp "$2" atm
        make -sC examples/shallow MPICC=mpicc.openmpi DC_LIB="${3%/*}" OUT="$PWD" "$PWD/shallow""#;
    at.sh(prepare)
        .arg("sh")
        .arg(workspace_root())
        .arg(kernel)
        .arg(built_path("libdcspool.a"))
        .run()
        .assert_status(0);
    // A short time of the model, and the plan for a machine with enough cores.
    let script = examples_script("dc-mpi.7").replace("shallow 12", "shallow 0.1");
    let script = script.replace("dcrun --plan", "HWLOC_SYNTHETIC='core:8 pu:1' dcrun --plan");
    at.sh(&script).env("OMPI_MCA_mpi_yield_when_idle", "1").run().assert_status(0);
    assert_eq!(dc_integration::npy::read(&at.dir.join("h.npy")).values.len(), 360 * 180);
}
