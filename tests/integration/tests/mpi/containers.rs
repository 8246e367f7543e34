//! Containers on one machine. The images are assembled from this machine's files. Apptainer is where
//! `tools/apptainer-path` has put it.

use dc_integration::{PtySession, TestCommand, TestDir, linked_fixture, mpi_fixture, workspace_root};
use dc_test_support::skip::lacks_programs;
use nix::sys::signal::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const MPICC: [&str; 2] = ["mpicc.mpich", "mpicc.openmpi"];

/// Makes the image `directory/image`, or `image.FORMAT` beside it, with these programs in /app. Its runscript starts
/// the first.
pub fn make_image(directory: &Path, format: &str, programs: &[PathBuf]) -> PathBuf {
    let run = |command: &mut Command| {
        let output = command.current_dir(directory).output().unwrap();
        assert!(output.status.success(), "{command:?}: {output:?}");
    };
    let (tree, packed) = (directory.join("image"), directory.join(format!("image.{format}")));
    if !tree.exists() {
        run(Command::new(workspace_root().join("tests/integration/fixtures/make_image.sh"))
            .arg(&tree)
            .args(programs));
        let first = programs.first().map(|program| program.file_name().unwrap().to_str().unwrap());
        let runscript = tree.join(".singularity.d/runscript");
        fs::write(&runscript, format!("#!/bin/sh\nexec \"{}\" \"$@\"\n", first.unwrap_or("env"))).unwrap();
        run(Command::new("chmod").arg("755").arg(runscript));
    }
    match format {
        "" => return tree,
        _ if packed.exists() => {}
        "sif" => run(Command::new("apptainer")
            .args(["build", "--mksquashfs-args=-noI -noD -noF"])
            .args([&packed, &tree])),
        "sqsh" => run(Command::new("mksquashfs").args([&tree, &packed]).args(["-noI", "-noD", "-noF"])),
        _ => run(Command::new("tar").arg("-cf").arg(&packed).arg("image")),
    }
    packed
}

/// A test directory with an image, and the runtime to use.
struct ContainerTest {
    dir: TestDir,
    runtime: &'static str,
    image: PathBuf,
}

impl ContainerTest {
    fn new(runtime: &'static str, format: &str, programs: &[PathBuf]) -> Self {
        let dir = TestDir::new();
        fs::create_dir(dir.path("tmp")).unwrap();
        Self { image: make_image(&dir.path(""), format, programs), dir, runtime }
    }

    /// Apptainer uses a user namespace also for root, who may lack capabilities here.
    fn dcrun(&self, line: &str) -> TestCommand {
        let command =
            self.dir.dcrun(line).env("DC_CONTAINER_RUNTIME", self.runtime).env("APPTAINER_USERNS", "1");
        command.env("TMPDIR", self.dir.path("tmp")).env("USER", "user")
    }

    fn contained(&self, line: &str) -> TestCommand {
        self.dcrun(&format!("-q --container {} {line}", self.image.display()))
    }

    fn output(&self, line: &str, script: &str) -> String {
        self.contained(line).args("sh -c").arg(script).run().assert_status(0).sorted_lines().join("\n")
    }

    fn assert_clean(&self) {
        self.dir.assert_no_processes();
        let left = fs::read_dir(self.dir.path("tmp")).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(Vec::from_iter(left.filter(|name| name.to_string_lossy().starts_with("dc-"))), [""; 0]);
    }
}

fn check_files_and_variables(test: &ContainerTest) {
    test.dir.write("given", "given\n");
    let script = "echo $(cat /etc/image /data/file) $OF_IMAGE $KEPT $OF_JOB $PWD; \
                  touch /data/file 2>&- || touch /new 2>&- || echo read-only";
    let line = "--container-mounts given:/data/file:ro --container-env KEPT --container-workdir /data sh -c";
    let command =
        ["OF_IMAGE", "KEPT", "OF_JOB"].iter().fold(test.contained(line), |it, name| it.env(name, "job"));
    let ended = command.arg(script).run().assert_status(0);
    assert_eq!(ended.stdout_text(), "inside given image job job /data\nread-only\n");
    assert_eq!(test.output("--container-writable --container-remap-root", "touch /new here && id -u"), "0");
    assert!(test.dir.path("here").exists() && !test.dir.path("image/new").exists());
}

fn check_kernels(test: &ContainerTest) {
    // More subtasks than cores: they are independent, and share one container.
    let namespaces = test.output(&format!("-n {}", 2 * num_cpus() + 1), "readlink /proc/self/ns/mnt");
    assert_eq!(namespaces.lines().collect::<std::collections::BTreeSet<_>>().len(), 1, "{namespaces}");
    let saves = "dcspool restore || { echo saved | dcspool save --step 1; kill -SEGV $$; }";
    assert_eq!(test.output("", saves), "saved");
    let kills_keeper = "[ $DC_ATTEMPT = 2 ] && cat /etc/image && exit; \
                        for pid in $(cat /proc/$PPID/task/*/children); do [ $pid = $$ ] || kill -9 $pid; done; kill -9 $$";
    assert_eq!(test.output("--restarts 1", kills_keeper), "inside");
    let _ = test.contained("--restarts 0 sh -c").arg("kill -SEGV $$").run().assert_status(139);
    let _ = test.contained("sh -c").arg("exit 7").run().assert_status(7);
    let _ = test.contained("nothing").run().assert_status(127).assert_stderr(&["nothing in the container"]);
    test.dir.write("list", "a 1\nb 1\n");
    let persistent = test.contained("-n 1 -i none --subtasks list contained").run().assert_status(0);
    assert_eq!(persistent.stdout_text(), "1 progress\n2 progress\n");
    assert_eq!(test.output("--mpi=native -n 1 --subtasks list", "grep -c . $DC_SUBTASK_FILE"), "2");
    let worker = "while read -r item; do echo $item $(cat /etc/image); done";
    assert_eq!(test.output("--items list", worker), "a 1 inside\nb 1 inside");
    let on_terminal = PtySession::start(&test.contained("--pty sh -c").arg("[ -t 0 ] && cat /etc/image"));
    dc_integration::until("the output", || on_terminal.screen.text().contains("inside").then_some(()));
}

fn check_stop_and_resume(test: &ContainerTest) {
    let script = "dcspool restore && exit; trap 'cat /etc/image | dcspool save --step 1; exit 1' TERM; \
                  echo running; while :; do sleep 0.05; done";
    let running = test.contained("--spool job sh -c").arg(script).start();
    running.wait_for_stdout("running");
    running.signal(Signal::SIGTERM);
    let _ = running.finish().assert_status(143);
    let _ = test
        .dcrun("--continue job sh -c")
        .arg(script)
        .run()
        .assert_status(125)
        .assert_stderr(&["another container"]);
    assert_eq!(test.dcrun("--resume job").run().assert_status(0).stdout_text(), "inside\n");
}

fn num_cpus() -> usize {
    std::thread::available_parallelism().unwrap().get()
}

fn check_all(runtime: &'static str, format: &str) {
    let test = ContainerTest::new(runtime, format, &[linked_fixture("contained")]);
    check_files_and_variables(&test);
    check_kernels(&test);
    check_stop_and_resume(&test);
    test.assert_clean();
}

#[test]
fn kernels_run_in_charliecloud() {
    if !lacks_programs(&["ch-run"]) {
        check_all("ch-run", "");
    }
}

#[test]
#[ignore = "needs Apptainer; a part of tools/trust"]
fn kernels_run_in_each_kind_of_image() {
    let kinds = [
        ("apptainer", ""),
        ("apptainer", "sif"),
        ("apptainer", "sqsh"),
        ("ch-run", "sqsh"),
        ("ch-run", "tar"),
    ];
    kinds.into_iter().for_each(|(runtime, format)| check_all(runtime, format));
    println!(
        "trust: runtimes and formats of images: {} each with checkpoints, items and signals",
        kinds.len()
    );
}

/// `calls` are the runtime's own command lines, up to the program; those that end with `!` start the runscript.
fn check_typed_runtimes(test: &ContainerTest, program: &str, calls: &[&str]) {
    for call in calls {
        let (call, program) = call.strip_suffix('!').map_or((*call, program), |call| (call, ""));
        let ended = test.dcrun(&format!("-n 4 --oversubscribe {call} {program}")).run().assert_status(0);
        let totals: Vec<_> =
            ended.sorted_lines().into_iter().filter(|line| line.starts_with("total")).collect();
        assert!(matches!(&totals[..], [total] if total.ends_with(" of 4")), "{call}: {totals:?}");
    }
}

#[test]
fn a_typed_ch_run_is_one_mpi_job_or_independent_subtasks() {
    let Some(kernel) = mpi_fixture("mpi_ring", MPICC[0]).filter(|_| !lacks_programs(&["ch-run"])) else {
        return;
    };
    let test = ContainerTest::new("ch-run", "", &[kernel]);
    let call = format!(
        "env TMPDIR=/tmp ch-run -w -b {0}:{0} image --",
        test.dir.path("").parent().unwrap().display()
    );
    check_typed_runtimes(&test, "/app/mpi_ring-mpicc.mpich", &[&call]);
    let count = num_cpus() + 1;
    let ended = test.dcrun(&format!("-n {count} {call} cat /etc/image")).run().assert_status(0);
    assert_eq!(ended.stdout_text(), "inside\n".repeat(count));
}

#[test]
#[ignore = "needs Apptainer; a part of tools/trust"]
fn each_typed_runtime_is_one_mpi_job() {
    for mpicc in MPICC {
        let test = ContainerTest::new("apptainer", "sif", &[mpi_fixture("mpi_ring", mpicc).unwrap()]);
        let (program, top) =
            (format!("/app/mpi_ring-{mpicc}"), test.dir.path("").parent().unwrap().to_owned());
        let calls = [
            "apptainer exec image.sif",
            "env A=1 singularity -q exec -B /etc/hosts image.sif env",
            "apptainer run image.sif!",
            "./image.sif!",
            &format!("env TMPDIR=/tmp ch-run -w -b {0}:{0} image --", top.display()),
            &format!("env TMPDIR=/tmp ch-run --join -w -b {0}:{0} image --", top.display()),
        ];
        check_typed_runtimes(&test, &program, &calls);
        let cleaned = test.dcrun(&format!("-n 2 apptainer exec -e image.sif {program}")).run();
        let _ = cleaned.assert_status(125).assert_stderr_line(&["-e hides the variables"]);
        let count = num_cpus() + 1;
        let ended = test.dcrun(&format!("-n {count} apptainer exec image.sif cat /etc/image")).run();
        assert_eq!(ended.assert_status(0).stdout_text(), "inside\n".repeat(count));
    }
}

#[test]
fn a_missing_runtime_or_image_is_one_line() {
    let dir = TestDir::new();
    let runtime = dir.write_script("apptainer", "echo INFO: a >&2; echo 'FATAL: not an image' >&2; exit 255");
    dir.write("bad.sif", "");
    for (runtime, options, said) in [
        (Path::new("no-runtime"), "bad.sif", "the runtime no-runtime is not found"),
        (&runtime, "none.sif", "cannot read the image"),
        (&runtime, "bad.sif", "FATAL: not an image"),
        (&runtime, "bad.sif --container-mounts /none", "cannot mount /none"),
    ] {
        // With several ranks dcrun looks into the image first, unless it has --mpi.
        for ranks in ["-n 2", "-n 3 --mpi=none --keep-going"] {
            let command = dir.dcrun(&format!("{ranks} --container {options} touch ran"));
            let stderr = command.env("DC_CONTAINER_RUNTIME", runtime).run().assert_status(125).stderr_text();
            assert_eq!(stderr.matches(said).count(), 1, "{stderr}");
            assert!(!dir.path("ran").exists() && !stderr.contains("attempt 2"), "{stderr}");
        }
    }
}

/// Its PID namespace cannot be joined, like the mount namespace of a setuid Apptainer.
#[test]
fn a_sites_command_starts_each_rank_if_its_container_cannot_be_joined() {
    let dir = TestDir::new();
    if !Command::new("unshare").args(["-rpf", "true"]).status().is_ok_and(|status| status.success()) {
        return dc_test_support::skip!("no user namespaces");
    }
    let script = "echo \"call $1 ${DC_CONTAINER_MOUNTS##*,}\" >>$NOTES; shift; exec unshare -rpf env OF_IMAGE=1 \"$@\"";
    let (runtime, deep) = (dir.write_script("site", script), "/a".repeat(20));
    let command =
        dir.dcrun(&format!("-n 2 --mpi=none --container site://name --container-mounts /etc:{deep}:ro"));
    let command = command.args("--container-workdir /etc sh -c").arg("echo $$ $OF_IMAGE $PWD; exit 0");
    let ended = command.env("DC_CONTAINER_RUNTIME", runtime).run().assert_status(0);
    assert_eq!(ended.stdout_text(), "1 1 /etc\n".repeat(2));
    let call = format!("call site://name /etc:{deep}:ro\n");
    assert_eq!(fs::read_to_string(dir.log_path()).unwrap(), call.repeat(3));
}
