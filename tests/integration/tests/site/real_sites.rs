//! What a real site needs: chains that are safe unattended, old kernels, and GPUs of all vendors.

use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::{OneHostCluster, TestCommand, TestDir, built_path, fixture, workspace_root};
use nix::sys::signal::Signal;
use std::fs;

#[test]
fn continue_refuses_another_job() {
    let place = TestDir::new();
    place.write_script("model", "test -e input && echo $*");
    for (name, text) in [("monday", "day\nmon\n"), ("tuesday", "day\ntue\n")] {
        place.write(&format!("{name}.csv"), text);
        place.write(&format!("{name}.pbm"), "P1\n2 1\n1 1\n");
    }
    let run = |dir: usize, line: &str| place.dcrun(&format!("--restarts 0 --continue job{dir} {line}")).run();
    let merge = |day| format!("--result stdout --merge concat:{day} ./model");
    let table = [
        ["./model monday", "./model tuesday", "./model monday, and this command has ./model tuesday"],
        ["./model a b", "./model a", "./model a b,"],
        ["./model", "true", "./model, and this command has true"],
        ["--subtasks monday.csv ./model {day}", "--subtasks tuesday.csv ./model {day}", "./model tue"],
        ["--subtasks monday.csv ./model {day} a", "--subtasks monday.csv ./model {day} b", "mon b"],
        ["--domain monday.pbm ./model", "--domain tuesday.pbm ./model", "tuesday.pbm"],
        [&merge("monday"), &merge("tuesday"), "another --merge"],
        ["--mpi=native ./model : ./model a", "--mpi=native ./model : ./model b", "./model b"],
    ];
    for (dir, [first, other, shown]) in table.iter().enumerate() {
        run(dir, &format!("--oversubscribe {first}")).assert_status(1);
        run(dir, other).assert_status(125).assert_stderr_line(&[shown, "--force"]);
    }
    place.write("input", "");
    assert_eq!(run(0, "--force ./model tuesday").assert_status(0).stdout_text(), "monday\n");
    // Another spelling of the kernel, other ranks, and no kernel at all.
    run(1, &format!("-n 5 {} a b", place.path("model").display())).assert_status(0);
    run(2, "").assert_status(0);
    table.iter().enumerate().skip(3).for_each(|(dir, [first, ..])| drop(run(dir, first).assert_status(0)));
}

#[test]
fn job_chain_ends_after_three_runs_without_progress() {
    let place = TestDir::new();
    fs::create_dir(place.path("bin")).unwrap();
    place.write_script("bin/scontrol", "echo asked >>asked");
    let kernel = "test -z $STEP || echo | dcspool save --step $STEP; echo runs; exec sleep 600";
    let tools = built_path("dcrun").with_file_name("");
    let path = format!("{}:{}:/usr/bin:/bin", place.path("bin").display(), tools.display());
    let is_requeued = |step: &str, runs: &str| {
        let dcrun = place.dcrun("--continue job --requeue").env("PATH", &path).env("SLURM_JOB_ID", "7");
        let dcrun = if runs.is_empty() { dcrun } else { dcrun.env("DC_REQUEUE_RUNS", runs) };
        let running = dcrun.env("STEP", step).env("DC_GRACE", "0.1").shell_kernel(kernel).start();
        running.wait_for_stdout("runs");
        running.signal(Signal::SIGUSR1);
        let is_told = running.finish().assert_status(143).stderr_text().contains("not queued again");
        assert_eq!(fs::remove_file(place.path("asked")).is_ok(), !is_told);
        !is_told
    };
    // Saving the same step again does not count as progress.
    let steps = ["", "", "1", "1", "", "1", "2"];
    assert_eq!(steps.map(|step| is_requeued(step, "")), [true, true, true, true, true, false, true]);
    assert_eq!(["1", "0"].map(|runs| is_requeued("", runs)), [false, true]);
}

#[test]
#[ignore = "tools/trust"]
fn an_mpi_job_that_lost_a_node_is_requeued() {
    let Some(slurm) = SlurmCluster::start("an MPI job that lost a node", SlurmProctrack::Parents, 2, "")
    else {
        return;
    };
    // An MPI job without a checkpoint would fail, since it may have written files.
    slurm.write_script("kernel", "echo | dcspool save --step 1; echo >>began; sleep 600");
    slurm.write_script("job", "exec dcrun --continue a.job --requeue --mpi=native -n 4 ./kernel");
    let job = slurm.submit("-N2 -n4 --no-kill --requeue -o job.out job");
    slurm.retry_until_ok("test $(wc -l <began) = 4");
    slurm.net.host(2).power_off();
    slurm.run("scontrol update NodeName=n3 State=DOWN Reason=off");
    slurm.retry_until_ok("grep 'cannot run without n3' job.out");
    slurm.retry_until_ok(&format!("squeue -h -j {job} -t PD | grep -q ."));
    println!("trust: an MPI job that lost a node: 1 job");
}

#[test]
fn a_provider_refuses_what_it_can_never_serve() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.kill_dcsched();
    cluster.configure(
        "listen = \"127.0.0.1:0\"\naddress = \"127.0.0.1:1\"\n[[provider]]\ncores = 2\ntime = \"1h\"\nnodes_max = 2",
    );
    // Without Slurm's commands the provider only pauses.
    cluster.env.push(("PATH", cluster.path("nothing")));
    cluster.start_dcsched();
    for (line, why) in [
        ("dcrun --detach -t 2h /bin/true", "its nodes end before the job's time limit"),
        ("dcbatch -t 2h --wrap true", "its nodes end before the job's time limit"),
        ("dcrun --detach -w n7 /bin/true", "n7"),
        ("dcrun --detach -t 30m /bin/true", ""),
        ("dcbatch -N 2 -t 30m --wrap true", ""),
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        let (status, _, err) = cluster.run_captured(words[0], &words[1..]);
        assert!((status == 0) == why.is_empty() && err.contains(why), "{line}: {status} {err}");
    }
}

/// The rank leaves a process in another session, which must end with the job.
const ESCAPE: &str = "setsid sleep 600 >/dev/null 2>&1 </dev/null & echo $! >>pids; echo $DC_SUBTASK";

#[test]
#[ignore = "jobs_run_on_old_kernels runs it"]
fn jobs_run_here_and_on_nodes() {
    let cluster = OneHostCluster::start();
    for place in ["--local", "-N2"] {
        let line = [place, "-n", "6", "--result", "stdout", "--merge", "concat:all", "sh", "-c", ESCAPE];
        let (status, _, err) = cluster.run_captured("dcrun", &line);
        assert_eq!(status, 0, "{err}");
        assert_eq!(fs::read_to_string(cluster.path("all")).unwrap(), "0\n1\n2\n3\n4\n5\n");
        fs::remove_file(cluster.path("all")).unwrap();
    }
    for pid in fs::read_to_string(cluster.path("pids")).unwrap().lines() {
        dc_integration::until("an escaper's end", || {
            (!dc_test_support::process::is_alive(pid.parse().unwrap())).then_some(())
        });
    }
    assert!(cluster.run_captured("dcd", &["doctor"]).1.contains("has no pidfd_open"));
}

#[test]
fn jobs_run_on_old_kernels() {
    for linux in ["4.18", "rhel8"] {
        let this = TestCommand::new(fixture("old_linux")).arg(linux).arg(std::env::current_exe().unwrap());
        let done =
            this.args("--ignored --exact real_sites::jobs_run_here_and_on_nodes").run().assert_status(0);
        assert!(done.stdout_text().contains("1 passed"), "{done}");
    }
}

#[test]
fn a_rank_sees_its_gpu_by_each_vendors_variable() {
    let place = TestDir::new();
    let show = "env | grep -E '^(CUDA|HIP|ROCR|ZE|GPU)_' | sort | xargs";
    let sees = |options: &str, vars: &str| {
        let ask = place.dcrun(options).env("DC_GPU_ROOT", place.path("")).shell_kernel(show);
        let vars = vars.split(' ').map(|var| var.split_once('=').unwrap());
        vars.fold(ask, |ask, (name, value)| ask.env(name, value)).run().assert_status(0).stdout_text()
    };
    assert_eq!(sees("--gpus 1", "ZE_AFFINITY_MASK=4.0,4.1"), "CUDA_VISIBLE_DEVICES=0 ZE_AFFINITY_MASK=4.0\n");
    for (minor, model) in [(128, "mi100"), (129, "mi200"), (130, "mi300")] {
        let device = format!("sys/class/drm/renderD{minor}/device");
        [&device, "dev/dri"].iter().for_each(|dir| fs::create_dir_all(place.path(dir)).unwrap());
        place.write(&format!("{device}/vendor"), "0x1002\n");
        place.write(&format!("{device}/product_name"), model);
        place.write(&format!("dev/dri/renderD{minor}"), "");
    }
    // Slurm has confined the job to the host's last two cards.
    let of_slurm =
        "SLURM_JOB_GPUS=1,2 ROCR_VISIBLE_DEVICES=0,1 CUDA_VISIBLE_DEVICES=0,1 GPU_DEVICE_ORDINAL=0,1";
    assert_eq!(sees("--gpus mi300:1", of_slurm), "ROCR_VISIBLE_DEVICES=1\n");
    assert_eq!(sees("--gpus 1", "HIP_VISIBLE_DEVICES=2"), "ROCR_VISIBLE_DEVICES=2\n");
    assert_eq!(sees("-n 1", "HIP_VISIBLE_DEVICES=2"), "HIP_VISIBLE_DEVICES=2\n");
}

#[test]
fn glibc_check_names_too_new_symbol_versions() {
    let place = TestDir::new();
    let check = |version| {
        place.command(workspace_root().join("tools/needs-glibc")).arg(version).arg(place.path("")).run()
    };
    check("2.28").assert_status(1).assert_stderr(&["no dynamically linked file"]);
    fs::copy(fixture("old_linux"), place.path("plain")).unwrap();
    check("2.999").assert_status(0);
    check("2.1").assert_status(1).assert_stderr(&["plain needs GLIBC_2."]);
    fs::copy(built_path("dc-starter"), place.path("starter")).unwrap();
    check("2.999").assert_status(1).assert_stderr(&["starter needs [libgcc_s.so.1]"]);
}

#[test]
fn jobs_run_with_large_pages() {
    for page_bytes in [16 << 10, 64 << 10] {
        let place = TestDir::new();
        let gcc = place.command("gcc").args(&format!("-shared -fPIC -DPAGE={page_bytes} -o pages.so"));
        gcc.arg(workspace_root().join("tests/integration/fixtures/large_pages.c"))
            .arg("-ldl")
            .run()
            .assert_status(0);
        let dcrun = |line| place.dcrun(line).env("LD_PRELOAD", place.path("pages.so"));
        assert_eq!(dcrun("-n 2 echo ran").run().assert_status(0).stdout_text(), "ran\nran\n");
        // More than the largest pipe holds, in both directions.
        let lines: String = (0..400_000).map(|number| format!("{number}\n")).collect();
        assert!(dcrun("-n 1 cat").run_with_stdin(lines.as_bytes()).assert_status(0).stdout_text() == lines);
    }
}

#[test]
fn release_archive_check_names_small_page_requirements() {
    let place = TestDir::new();
    let check =
        || place.command(workspace_root().join("tools/fits-pages")).arg("65536").arg(place.path("")).run();
    check().assert_status(1).assert_stderr(&["has no program"]);
    place.write("main.c", "int main(void) { return 0; }");
    let link =
        |bytes| place.command("gcc").args(&format!("main.c -Wl,-z,max-page-size={bytes} -o for{bytes}"));
    link(65536).run().assert_status(0);
    check().assert_status(0);
    link(4096).run().assert_status(0);
    check().assert_status(1).assert_stderr_line(&["for4096 is aligned to 4096 bytes"]);
}
