//! Containers over two hosts: MPI jobs, Slurm's commands with the options of pyxis, GPUs and fetched images.

use super::{sorted, total};
use crate::containers::{MPICC, make_image};
use dc_integration::hosts::{HostCommand, HostOutput};
use dc_integration::{ClusterSpec, TestCluster, built_path, mpi_fixture, workspace_root};
use dc_test_support::skip::lacks_programs;
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Logs its calls. What it pulls is a file with the image's name, and its container only has that as a variable.
const STUB_APPTAINER: &str = r#"#!/bin/sh
echo "$(hostname) $*" | head -n 1 >>"$CALLS"
[ "$1" != pull ] || { echo "$3" >"$2"; exit; }
until [ "$2" = /bin/sh ]; do shift; done
IMAGE=$(cat "$1") && shift && export IMAGE && exec "$@"
"#;

fn start(what: &str, node: &str) -> Option<TestCluster> {
    let spec = ClusterSpec { node: node.to_owned(), ..ClusterSpec::new(2, 2).lease_ms(60_000) };
    let cluster = TestCluster::start(what, spec)?;
    let links = cluster.command(0, workspace_root().join("tools/slurm-links")).arg(built_path("dcrun"));
    let _ = links.arg(cluster.net.shared_dir().join("bin")).run().assert_status(0);
    Some(cluster)
}

/// A shell command that finds Slurm's commands, and the runtimes of this test's PATH.
fn shell<'a>(cluster: &'a TestCluster, line: &str) -> HostCommand<'a> {
    let (shared, path) = (cluster.net.shared_dir(), std::env::var("PATH").unwrap());
    let command = cluster.command(0, "sh").arg("-ec").arg(format!("PATH=$PWD/bin:$PATH:'{path}'; {line}"));
    command.env("APPTAINER_USERNS", "1").env("CALLS", shared.join("calls")).env("USER", "user")
}

fn run(cluster: &TestCluster, line: &str) -> HostOutput {
    shell(cluster, line).run().assert_status(0)
}

fn write_program(cluster: &TestCluster, name: &str, text: &str) {
    let path = cluster.net.shared_dir().join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Rank 3 dies once, so that all restart from their checkpoints.
fn check_mpi_job(cluster: &TestCluster, options: &str, program: &str) {
    let ended = run(cluster, &format!("NOTES=notes DIES=1:3:7:9 dcrun -n 4 {options} {program}"));
    assert_eq!(total(&ended), "total 1771662 of 4", "{options} {program}: {}", ended.stderr);
    let notes = cluster.net.shared_dir().join("notes");
    let starts = fs::read_to_string(&notes).unwrap();
    assert_eq!(
        starts.lines().filter(|line| line.contains(" 4 2 ") && !line.ends_with(" 0")).count(),
        4,
        "{starts}"
    );
    fs::remove_file(notes).unwrap();
}

fn check_scripts_and_steps(cluster: &TestCluster, image: &str) {
    let script = format!(
        "#!/bin/sh -e\n#SBATCH -N 2 -o out --container-image={image}\n\
         echo script $(cat /etc/image); touch $TMPDIR/file; srun cat /etc/image; dcrun -q cat /etc/image\n"
    );
    write_program(cluster, "job", &script);
    assert_eq!(
        run(cluster, "sbatch -Q --wait job; cat out").stdout,
        format!("script {}", "inside\n".repeat(4))
    );
    let steps = format!(
        "srun --container-image={image} --container-name=c --container-writable sh -c 'cat /etc/image >/new'; \
         srun --container-name=c cat /new; ! srun --container-name=other id; srun test ! -e /etc/image"
    );
    write_program(cluster, "steps", &format!("#!/bin/sh -e\n{steps}\n"));
    let ended = run(cluster, "salloc -N 2 ./steps");
    assert_eq!(ended.stdout, "inside\n".repeat(2));
    assert!(ended.stderr.contains("has started a container other here"), "{}", ended.stderr);
    assert_eq!(
        run(cluster, &format!("salloc --container-image={image} srun cat /etc/image")).stdout,
        "inside\n"
    );
}

#[test]
fn charliecloud_runs_mpi_jobs_scripts_and_steps() {
    let Some(kernel) = mpi_fixture("mpi_ring", MPICC[0]).filter(|_| !lacks_programs(&["ch-run"])) else {
        return;
    };
    let Some(cluster) = start("Charliecloud", "container = 'ch-run'\nresources = 'gpu:1'") else { return };
    make_image(&cluster.net.shared_dir(), "", &[kernel]);
    check_mpi_job(&cluster, "--container image", "mpi_ring-mpicc.mpich");
    check_scripts_and_steps(&cluster, "./image");
    write_program(&cluster, "bin/ch-image", "#!/bin/sh\necho \"$*\" >>calls\n");
    write_program(&cluster, "bin/ch-convert", "#!/bin/sh\nln -s $PWD/image \"$6\"\n");
    let fetched =
        run(&cluster, "srun -N 1 -n 2 --container-image=registry.invalid#a cat /etc/image; cat calls");
    assert_eq!(fetched.stdout, "inside\ninside\npull registry.invalid/a\n");
    write_program(&cluster, "libcuda.so.1", "driver\n");
    write_program(
        &cluster,
        "bin/ldconfig",
        "#!/bin/sh\necho \"\tlibcuda.so.1 (libc6,x86-64) => $PWD/libcuda.so.1\"\n",
    );
    let driver = "echo $CUDA_VISIBLE_DEVICES $(cat ${LD_LIBRARY_PATH##*:}/libcuda.so.1)";
    assert_eq!(
        run(&cluster, &format!("dcrun --gpus 1 --container image sh -c '{driver}'")).stdout,
        "0 driver\n"
    );
    cluster.assert_clean_shutdown();
}

#[test]
fn an_image_is_fetched_once_on_each_node() {
    let Some(cluster) = start("fetched images", "resources = 'gpu:1'") else { return };
    write_program(&cluster, "bin/apptainer", STUB_APPTAINER);
    let step = "srun -n 4 --container-image=registry.invalid#a/b:1 printenv IMAGE";
    let ended = run(&cluster, &format!("salloc -N 2 -n 4 sh -c '{step} && {step}'"));
    assert_eq!(sorted(&ended), ["docker://registry.invalid/a/b:1"; 8]);
    let calls = fs::read_to_string(cluster.net.shared_dir().join("calls")).unwrap();
    let count = |part: &str| calls.lines().filter(|line| line.contains(part)).count();
    assert_eq!(
        [count("n1 pull"), count("n2 pull"), count(" exec "), count(" --nv ")],
        [1, 1, 4, 4],
        "{calls}"
    );

    let missing = shell(&cluster, "dcrun -n 4 --container none.sif touch ran").run().assert_status(125);
    assert!(missing.stderr.contains("cannot read the image") && !missing.stderr.contains("attempt 2"));
    assert!(!cluster.net.shared_dir().join("ran").exists());
    cluster.assert_clean_shutdown();
}

#[test]
#[ignore = "needs Apptainer; a part of tools/trust"]
fn both_runtimes_run_both_mpis() {
    let kernels = MPICC.map(|mpicc| mpi_fixture("mpi_ring", mpicc).unwrap());
    let mut jobs = 0;
    for (runtime, format) in [("apptainer", "sif"), ("ch-run", "sqsh")] {
        let Some(cluster) = start("containers with MPI", &format!("container = '{runtime}'")) else { return };
        let image = make_image(&cluster.net.shared_dir(), format, &kernels).display().to_string();
        for program in MPICC.map(|mpicc| format!("mpi_ring-{mpicc}")) {
            check_mpi_job(&cluster, &format!("--container {image}"), &program);
            let step = run(&cluster, &format!("srun -n 4 --container-image={image} {program}"));
            assert_eq!((&*total(&step), &*step.stderr), ("total 1771662 of 4", ""), "{runtime} {program}");
            let spool = cluster.net.shared_dir().display().to_string();
            let call = match runtime {
                "ch-run" => format!("env TMPDIR=/tmp ch-run -w -b {spool} -c {spool} image --"),
                _ => format!("apptainer exec {image}"),
            };
            check_mpi_job(&cluster, &call, &format!("/app/{program}"));
            jobs += 3;
        }
        check_scripts_and_steps(&cluster, &image);
        cluster.assert_clean_shutdown();
    }
    println!("trust: MPI jobs in containers on two hosts: {jobs} with Apptainer and Charliecloud");
}
