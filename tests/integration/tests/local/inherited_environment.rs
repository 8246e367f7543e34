//! What dcrun inherits from where it is started: a launcher's environment, a CPU affinity, a cpuset.

use dc_integration::rank_environment::{RankEnvironment, allowed_cpus, parse_cpu_list};
use dc_integration::{TestDir, fixture, process, until};
use std::path::{Path, PathBuf};

/// Whether this command exists; prints what is skipped if not.
fn is_installed(command: &str) -> bool {
    let found = std::env::var("PATH").unwrap().split(':').any(|dir| Path::new(dir).join(command).is_file());
    if !found {
        dc_test_support::skip!("there is no {command}");
    }
    found
}

/// Checks what a rank inherits from `launcher`, if that started its dcrun.
fn check_inside_launcher(launcher: &str, options: &str) {
    if !is_installed(launcher) {
        return;
    }
    let test_dir = TestDir::new();
    // One file for each dcrun, because launchers may interleave their output.
    let script = "exec dcrun -q --bind none -l -n 1 \"$0\" >\"seen.$$\"";
    let asked = test_dir.command(launcher).args(&format!("{options} -n 2 sh -c")).arg(script);
    let asked = asked.env("OMPI_ALLOW_RUN_AS_ROOT", "1").env("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1");
    let ended = asked.env("OMPI_MCA_btl", "self").arg(fixture("show")).run().assert_status(0);
    let files = std::fs::read_dir(test_dir.path("")).unwrap().map(|entry| entry.unwrap());
    let seen = files.filter(|file| file.file_name().to_string_lossy().starts_with("seen."));
    let text: String = seen.map(|file| std::fs::read_to_string(file.path()).unwrap()).collect();
    let shown = RankEnvironment::by_rank_from_text(&text);
    assert_eq!(shown[&0].values("arg").count(), 2, "both have run: {ended}");
    let own = ["PMI_", "PMIX_", "OMPI_COMM_", "OMPI_MCA_ess", "OMPI_MCA_orte_hnp", "HYD", "MPI_LOCAL"];
    for var in shown[&0].values("env") {
        let is_setting = var.starts_with("PMIX_MCA_");
        assert!(is_setting || !own.iter().any(|begin| var.starts_with(begin)), "{var} of {launcher}");
    }
    assert!(shown[&0].env("OMPI_MCA_btl").is_some(), "a setting of the user's");
}

/// A dc.toml in the working directory that belongs to another user, or a link of theirs, is ignored.
#[test]
fn config_owned_by_another_user_is_ignored() {
    if !nix::unistd::geteuid().is_root() {
        dc_test_support::skip!("only root can give files to another user");
        return;
    }
    let test_dir = TestDir::new();
    let path = test_dir.write("dc.toml", "[scheduler]\nlisten = \"nowhere:1\"\n");
    for left in ["a file", "a link to itself"] {
        if left != "a file" {
            std::fs::remove_file(&path).unwrap();
            std::os::unix::fs::symlink("dc.toml", &path).unwrap();
        }
        std::os::unix::fs::lchown(&path, Some(65534), None).unwrap();
        let mut ask = test_dir.command(dc_integration::built_path("dcrun")).args("-n 1 echo hi");
        ask.command.env_remove("DC_CONFIG");
        let done = ask.run().assert_status(0);
        assert_eq!(done.stdout_text(), "hi\n", "{left}");
        done.assert_stderr_line(&["dcrun: ", "dc.toml", "65534"]);
    }
}

#[test]
fn dcrun_works_inside_open_mpi_launcher() {
    check_inside_launcher("mpirun.openmpi", "--oversubscribe");
}

#[test]
fn dcrun_works_inside_mpich_launcher() {
    check_inside_launcher("mpiexec.hydra", "");
}

#[test]
fn foreign_rank_variables_are_set_on_request_and_on_resume() {
    let test_dir = TestDir::new();
    let kernel = test_dir.write_script(
        "tells",
        "echo $SLURM_PROCID $SLURM_NTASKS $OMPI_COMM_WORLD_RANK $PMI_SIZE $FLUX_TASK_RANK\ntest -e go\n",
    );
    let spool = test_dir.path("spool");
    let line = format!("--compat-env -n 2 --restarts 0 --keep-going --spool {}", spool.display());
    let wanted = ["0 2 0 2 0", "1 2 1 2 1"];
    assert_eq!(test_dir.dcrun(&line).arg(&kernel).run().assert_status(1).sorted_lines(), wanted);
    test_dir.write("go", "");
    let again = test_dir.dcrun(&format!("--resume {}", spool.display())).run().assert_status(0);
    assert_eq!(again.sorted_lines(), wanted);
    let inner = test_dir.dcrun("--compat-env -n 1 dcrun -n 1 env").run().assert_status(0);
    for name in ["PMI_RANK=", "DC_COMPAT_ENV=", "SLURM_PROCID="] {
        assert!(!inner.stdout_text().contains(name), "{name} is the outer one's: {inner}");
    }
}

#[test]
fn inherited_settings_are_reported_on_request() {
    let test_dir = TestDir::new();
    let asked = test_dir.dcrun("-v -n 1 true").env("SLURM_JOB_ID", "4711").env("SLURM_PROCID", "3");
    let ended = asked.env("DC_CLAIMS", test_dir.path("")).run().assert_status(0);
    ended.assert_stderr(&[
        "are allowed, by this process's affinity",
        "inside job 4711 of Slurm",
        "the ranks' environment: SLURM_PROCID",
    ]);
}

/// A separate cpuset, of cgroup version 1 or 2; removed at the end.
struct TestCpuset {
    dir: PathBuf,
}

impl TestCpuset {
    fn new() -> Option<Self> {
        let name = format!("dc-test-{}", std::process::id());
        let roots = ["/sys/fs/cgroup/cpuset", "/sys/fs/cgroup"];
        let root = roots.into_iter().map(Path::new).find(|root| {
            root.join("cpuset.cpus").exists()
                || std::fs::read_to_string(root.join("cgroup.subtree_control"))
                    .is_ok_and(|controllers| controllers.contains("cpuset"))
        });
        let dir = root.map(|root| root.join(name)).filter(|dir| std::fs::create_dir(dir).is_ok());
        if dir.is_none() {
            dc_test_support::skip!("no cpuset can be made; that takes root and a cpuset hierarchy");
        }
        let cpuset = Self { dir: dir? };
        if cpuset.dir.join("cpuset.mems").exists() {
            std::fs::write(cpuset.dir.join("cpuset.mems"), "0").unwrap();
        }
        Some(cpuset)
    }

    fn allow(&self, cpu: u32) {
        std::fs::write(self.dir.join("cpuset.cpus"), cpu.to_string()).unwrap();
    }

    /// Returns a shell script that enters the cpuset and runs its arguments.
    fn enter(&self) -> String {
        format!("echo $$ > {}/cgroup.procs && exec \"$@\"", self.dir.display())
    }
}

impl Drop for TestCpuset {
    fn drop(&mut self) {
        let gone =
            dc_integration::wait::within(dc_integration::DEADLINE, || std::fs::remove_dir(&self.dir).ok());
        assert!(gone.is_some() || std::thread::panicking(), "{} is left", self.dir.display());
    }
}

#[test]
fn cpuset_is_obeyed_and_its_change_reported() {
    let all = allowed_cpus();
    if all.len() < 2 {
        dc_test_support::skip!("needs a second CPU");
        return;
    }
    let Some(cpuset) = TestCpuset::new() else { return };
    cpuset.allow(all[1]);
    let test_dir = TestDir::new();
    let ask = |line: &str| {
        let asked = test_dir
            .command("sh")
            .arg("-c")
            .arg(cpuset.enter())
            .arg("sh")
            .arg(dc_integration::built_path("dcrun"));
        asked.args(line)
    };
    let ended = ask("-l -n 3").arg(fixture("show")).run().assert_status(0);
    for shown in RankEnvironment::by_rank(&ended).values() {
        assert_eq!(shown.cpus(), [all[1]]);
    }
    // During the run its CPU is replaced: the running rank's change is reported, and the next rank runs.
    let kernel =
        test_dir.write_script("waits", "echo \"up $$ $DC_CPUS\"\nwhile ! test -e go; do sleep 0.02; done\n");
    let running = ask("-n 2").arg(&kernel).start();
    let pid: i32 = running.wait_for_stdout("up ").split(' ').nth(1).unwrap().parse().unwrap();
    cpuset.allow(all[0]);
    until("the rank to be moved", || (parse_cpu_list(&process::cpus(pid)?) == [all[0]]).then_some(()));
    running
        .wait_for_stderr(&format!("was given CPUs {}, but runs on {}: the other CPUs went", all[1], all[0]));
    test_dir.write("go", "");
    let ended = running.finish().assert_status(0);
    assert_eq!(ended.stdout_text().lines().count(), 2, "{ended}");
    ended.assert_stderr_line(&["rank 1", "was given CPUs", "but runs on", "the other CPUs went"]);
}

/// The message names the limit that was hit, not only the operation that failed.
#[test]
fn error_names_the_shell_limit_that_was_hit() {
    let test_dir = TestDir::new();
    let shell = |line: &str| test_dir.command("bash").arg("-c").arg(line).run();
    let done = shell("ulimit -f 1; exec dcrun -n 2 true 2>&1 | cat").stdout_text();
    assert!(done.contains("dcrun: ") && done.contains("ulimit -f"), "{done}");
    let done =
        shell("ulimit -f 100; exec dcrun -n 1 --restarts 0 sh -c 'exec head -c 200000 /dev/zero >big'");
    done.assert_status(128 + 25).assert_stderr_line(&["dcrun: ", "SIGXFSZ", "ulimit -f"]);
    let keeps =
        "ulimit -f 100; exec dcrun -n 1 sh -c 'head -c 200000 /dev/zero | dcspool save --step 1; echo $?'";
    assert_eq!(
        shell(keeps).assert_status(0).assert_stderr_line(&["dcspool: ", "ulimit -f"]).stdout_text(),
        "125\n"
    );
    let done = shell("exec dcrun -n 2 cat <(echo hi)");
    done.assert_status(125).assert_stderr_line(&[
        "dcrun: ",
        "/dev/fd/",
        "write what <(...) gives into a file",
    ]);
}

#[test]
fn script_with_crlf_line_ends_is_diagnosed() {
    let test_dir = TestDir::new();
    for interpreter in ["/bin/sh", "/usr/bin/env sh"] {
        test_dir.write_script("k", "");
        std::fs::write(test_dir.path("k"), format!("#!{interpreter}\r\necho hello\r\n")).unwrap();
        test_dir.dcrun("-n 1 ./k").run().assert_status(127).assert_stderr_line(&[
            "dcrun: ",
            "./k",
            "carriage return",
            "sh",
        ]);
    }
}

/// Runs a line after changing mounts with `mount`; prints what is skipped if that is not permitted.
fn run_with_mounts(
    test_dir: &TestDir,
    mount: &str,
    line: &str,
) -> Option<dc_integration::command::FinishedCommand> {
    if test_dir.command("unshare").args("-rm true").run().code() != 0 {
        dc_test_support::skip!("no mounts of one's own here");
        return None;
    }
    Some(test_dir.command("unshare").args("-rm sh -c").arg(format!("{mount} && exec {line}")).run())
}

#[test]
fn missing_proc_filesystem_is_named() {
    let test_dir = TestDir::new();
    let done = run_with_mounts(&test_dir, "mount -t tmpfs none /proc", "dcrun -n 1 true");
    done.into_iter().for_each(|done| {
        drop(done.assert_status(125).assert_stderr_line(&["dcrun: ", "mount -t proc proc /proc"]))
    });
}

#[test]
fn open_mpi_runs_with_little_shared_memory() {
    let test_dir = TestDir::new();
    let Some(kernel) = dc_integration::mpi_fixture("mpi_ring", "mpicc.openmpi") else { return };
    let line = format!("dcrun --oversubscribe -n 2 {}", kernel.display());
    let done = run_with_mounts(&test_dir, "mount -t tmpfs -o size=8m none /dev/shm", &line);
    done.into_iter().for_each(|done| assert!(done.assert_status(0).stdout_text().contains(" of 2")));
}
