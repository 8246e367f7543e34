//! Command lines of mpirun and mpiexec give the same ranks, hosts, directories and variables under dcmpiexec. The real
//! launchers say what is right. The hosts are this machine, entered by an agent that notes their names.

use dc_integration::command::TestCommand;
use dc_integration::{TestDir, built_path};
use dc_test_support::skip::lacks_programs;

const OPEN_MPI: &str = "mpirun.openmpi";
const HYDRA: &str = "mpiexec.hydra";

/// Each host has a temporary directory of its own, as Open MPI's daemons need.
const AGENT: &str = r#"
while [ "${1#-}" != "$1" ]; do shift; done
export ENTERED="$1" TMPDIR="$(dirname "$0")/tmp/$1"
mkdir -p "$TMPDIR"
shift
exec bash -c "$*"
"#;

/// dc's ranks have dcrun's environment, so the host's name is that of an ancestor.
const SHOW: &str = r#"
pid=$$
until [ -n "$host" ] || [ "$pid" -le 1 ]; do
    host=$(tr '\0' '\n' 2>/dev/null </proc/$pid/environ | sed -n 's/^ENTERED=//p')
    pid=$(sed -n 's/^PPid:\s*//p' /proc/$pid/status)
done
echo "${OMPI_COMM_WORLD_RANK:-$PMI_RANK} of ${OMPI_COMM_WORLD_SIZE:-$PMI_SIZE} on ${host:-this host}" \
    "in $(pwd -P): $(basename "$0") $* A=$A B=$B"
"#;

const OPEN_MPI_LINES: &[&str] = &[
    "--hostfile slots ./show",
    "--hostfile slots -c 2 ./show",
    "--hostfile slots -N 1 ./show",
    "--hostfile slots --map-by node --oversubscribe -n 5 ./show",
    "--hostfile slots --oversubscribe -n 5 ./show",
    "--host b,a:2 -x A=1 -n 1 -wdir sub ./other x : -n 2 -x B=2 --host a:2 ./show y",
    "--host localhost:3 --oversubscribe --bind-to none -x A=1 -wdir sub ./other",
    "-H b:2 -n 2 ./show : -H b:3,a -n 2 ./show",
    "--mca orte_default_hostfile slots --mca rmaps_base_mapping_policy node --mca mca_base_env_list A=1;B=2 ./show",
];

const HYDRA_LINES: &[&str] = &[
    "-f colons ./show",
    "-f names -n 3 ./show",
    "-hosts b,a -ppn 2 -n 5 ./show",
    "-f colons -genv A 1 -n 1 -env A 2 -wdir sub ./other : -n 3 -env B 3 ./show",
    "-ppn 3 ./show",
];

const MORE_OPEN_MPI_LINES: &[&str] = &[
    "--hostfile names ./show",
    "--hostfile slots -n 2 ./show",
    "--hostfile slots --host b,a ./show",
    "--hostfile slots --map-by node ./show",
    "--hostfile slots --map-by node -n 1 ./show : -n 2 ./show",
    "--hostfile slots -n 1 ./show : -n 2 ./show",
    "--hostfile slots --oversubscribe -N 2 ./show",
    "--hostfile slots --oversubscribe -n 7 ./show",
    "--hostfile slots -pernode ./show",
    "-H a,b,a ./show",
    "-H a -H b ./show",
    "-H a:2,b:2 --map-by ppr:1:node ./show",
    "-H a:2,b:2 --map-by slot -n 3 ./show",
    "-H a:2,b:2 -npernode 2 -n 3 ./show",
    "-H a:2,b:2 -N 1 -c 2 ./show",
    "-H a:3,b:1,c:2 --map-by node ./show",
    "--map-by node -H c:3 -n 1 ./show : -H c,b:1 -n 1 ./show",
    "--hostfile slots -npernode 1 --oversubscribe -n 2 ./show : -n 2 ./show",
    "--map-by core ./show",
    "--oversubscribe -c 1 ./show : -c 2 show",
];

const MORE_HYDRA_LINES: &[&str] = &[
    "-f colons -n 2 ./show",
    "-f colons -n 7 ./show",
    "-f colons -ppn 1 ./show",
    "-f colons -ppn 2 ./show",
    "-f colons ./show : ./show",
    "-f names ./show",
    "-f repeats ./show",
    "-machinefile colons -n 4 ./show",
    "-hosts b,a ./show",
    "-hosts a:2,b:2 -n 3 ./show",
    "-ppn 1 -n 2 ./show",
    "./show",
];

fn prepare() -> TestDir {
    let test_dir = TestDir::new();
    std::fs::create_dir(test_dir.path("sub")).unwrap();
    for (name, text) in [("agent", AGENT), ("show", SHOW), ("sub/other", SHOW)] {
        test_dir.write_script(name, text);
    }
    for (name, text) in [
        ("slots", "b slots=2\na slots=1\n"),
        ("colons", "b:2\na:1\n"),
        ("names", "b\na\n"),
        ("repeats", "a\nb\na\n"),
    ] {
        test_dir.write(name, text);
    }
    test_dir
}

fn dcmpiexec(test_dir: &TestDir, line: &str) -> TestCommand {
    test_dir.command(built_path("dcmpiexec")).env("OMPI_MCA_plm_rsh_agent", test_dir.path("agent")).args(line)
}

fn assert_same_ranks(launcher: &str, lines: &[&str]) {
    if lacks_programs(&[launcher]) {
        return;
    }
    let options = match launcher {
        OPEN_MPI => {
            "--allow-run-as-root --mca if_base_do_not_resolve 1 --mca plm_rsh_no_tree_spawn 1 \
             --mca rtc_hwloc_vmhole none --mca plm_rsh_agent"
        }
        _ => "-launcher rsh -launcher-exec",
    };
    let compare = |line: &str| {
        let test_dir = prepare();
        let theirs = test_dir.command(launcher).args(options).arg(test_dir.path("agent")).args(line).run();
        let ours = dcmpiexec(&test_dir, line).run().assert_status(0);
        assert_eq!(ours.sorted_lines(), theirs.assert_status(0).sorted_lines(), "{launcher} {line}");
    };
    // A second node on one machine waits two seconds before it shares the cores: these waits overlap.
    for some in lines.chunks(7) {
        std::thread::scope(|scope| some.iter().for_each(|line| drop(scope.spawn(|| compare(line)))));
    }
}

#[test]
fn lines_of_mpirun_give_the_same_ranks() {
    assert_same_ranks(OPEN_MPI, OPEN_MPI_LINES);
}

#[test]
fn lines_of_hydra_give_the_same_ranks() {
    assert_same_ranks(HYDRA, HYDRA_LINES);
}

#[test]
#[ignore = "starts nodes for thirty lines"]
fn more_launcher_lines_give_the_same_ranks() {
    assert_same_ranks(OPEN_MPI, MORE_OPEN_MPI_LINES);
    assert_same_ranks(HYDRA, MORE_HYDRA_LINES);
}

#[test]
fn lines_that_cannot_be_followed_are_refused() {
    let test_dir = prepare();
    for (line, parts) in [
        ("--map-by l2cache ./show", ["--map-by l2cache", "ppr:N"]),
        ("--map-by node -n 1-2 ./show", ["--map-by", "range of ranks"]),
        ("--map-by slot:PE=2 -n 1 -c 1 ./show", ["PE", "-c"]),
        ("-npernode 1 -n 2 ./show", ["2 ranks", "slots for 1"]),
        ("-ppn 1 -npernode 2 ./show", ["-npernode 2", "another option"]),
        ("--host localhost --nooversubscribe -n 2 ./show", ["2 ranks", "slots for 1"]),
        ("--hostfile slots --host c ./show", ["--host c", "host file"]),
        ("--host a:0 ./show", ["--host a:0", "slots"]),
        ("--local --host a ./show", ["--host a", "this machine"]),
        ("./show : --map-by node ./show", ["--map-by", "whole job"]),
        ("./show : -wdir none ./show", ["none", "No such file"]),
        ("--timeout soon ./show", ["--timeout", "seconds"]),
    ] {
        dcmpiexec(&test_dir, line).run().assert_status(125).assert_stderr_line(&parts);
    }
}

#[test]
fn options_of_wrapper_scripts_are_accepted() {
    let test_dir = prepare();
    let ask = dcmpiexec(&test_dir, "-launcher fork --prefix /opt/mpi -n 1 -np 2")
        .env("DC_SCHED", test_dir.path("none"));
    let done = ask.shell_kernel("echo ${PATH%%:*} ${LD_LIBRARY_PATH%%:*}").run().assert_status(0);
    assert_eq!(done.sorted_lines(), ["/opt/mpi/bin /opt/mpi/lib"; 2]);
}

#[test]
fn disabled_cleanup_is_not_ignored_silently() {
    let done = dcmpiexec(&prepare(), "-disable-auto-cleanup true").run();
    done.assert_status(125).assert_stderr_line(&["an MPI job", "--mpi=none"]);
}

#[test]
fn a_second_program_may_follow_two_dashes() {
    let test_dir = prepare();
    let run = |line| dcmpiexec(&test_dir, line).run().assert_status(0).sorted_lines();
    assert_eq!(run("-n 1 -- echo a : -n 1 -- echo b : -np 1 -- echo c : d"), ["a", "b", "c : d"]);
    assert_eq!(run("-- echo -d : -f 1"), ["-d : -f 1"]);
}

#[test]
fn mpiexec_timeout_ends_the_job() {
    let test_dir = prepare();
    let ended =
        dcmpiexec(&test_dir, "").env("MPIEXEC_TIMEOUT", "1").shell_kernel("trap '' TERM; tail -f /dev/null");
    let ended = ended.start().finish_within(std::time::Duration::from_secs(20));
    ended.assert_status(124).assert_stderr_line(&["time limit"]);
}

#[test]
fn a_program_has_its_own_openmp_threads() {
    let test_dir = prepare();
    let line = "-x OMP_NUM_THREADS=3 printenv OMP_NUM_THREADS : printenv OMP_NUM_THREADS";
    assert_eq!(dcmpiexec(&test_dir, line).run().assert_status(0).sorted_lines(), ["1", "3"]);
}

#[test]
fn threads_are_not_crowded_onto_one_core() {
    let test_dir = prepare();
    let cpus = |ask: TestCommand| {
        ask.args("grep Cpus_allowed: /proc/self/status").run().assert_status(0).stdout_text()
    };
    assert_eq!(cpus(dcmpiexec(&test_dir, "-ppn 1 -genv OMP_NUM_THREADS 2")), cpus(test_dir.command("env")));
}

#[test]
fn a_program_chooses_its_own_transports() {
    let test_dir = prepare();
    test_dir.write_script("transports", "echo $PMI_RANK $UCX_TLS $OMPI_MCA_pml $OMPI_MCA_btl");
    let line = "-x UCX_TLS=tcp,self -x OMPI_MCA_pml=ucx ./transports : ./transports";
    assert_eq!(dcmpiexec(&test_dir, line).run().assert_status(0).sorted_lines(), ["0 tcp,self ucx", "1"]);
}

/// The first host is the smaller one, so that balancing alone would move the costly rank away.
#[test]
fn rank_0_of_dcrun_is_on_the_first_host() {
    let test_dir = prepare();
    test_dir.write("hosts", "z:1\na:2\n");
    test_dir.write("weights", "90\n10\n10\n");
    let ask = test_dir.dcrun("--mpi=native --oversubscribe --hostfile hosts --weights weights --agent");
    let lines = ask.arg(test_dir.path("agent")).arg("./show").run().assert_status(0).sorted_lines();
    assert!(lines[0].contains(" on z "), "{lines:?}");
}

#[test]
fn settings_of_the_launchers_are_defaults() {
    let test_dir = prepare();
    std::fs::create_dir(test_dir.path(".openmpi")).unwrap();
    test_dir.write(".openmpi/mca-params.conf", "mca_base_env_list = A=1\nhwloc_base_binding_policy = none\n");
    test_dir.write("here", "localhost:2\n");
    let run = |line: &str, (name, value)| {
        let ask = dcmpiexec(&test_dir, line).env("HOME", test_dir.path("")).env(name, value);
        ask.shell_kernel("echo $A ${OMP_PLACES:+bound}").run().assert_status(0).sorted_lines()
    };
    assert_eq!(run("", ("HYDRA_HOST_FILE", "here")), ["1", "1"]);
    assert_eq!(run("--bind-to core", ("OMPI_MCA_mca_base_env_list", "A=2")), ["2 bound"]);
    assert_eq!(run("", ("OMPI_MCA_orte_default_dash_host", "localhost:2")), ["1", "1"]);
    test_dir.write("tuned", "-x B=4\n");
    let tuned = dcmpiexec(&test_dir, "-n 1 --mca mca_base_envar_file_prefix tuned");
    assert_eq!(tuned.shell_kernel("echo $B").run().assert_status(0).sorted_lines(), ["4"]);
    assert_eq!(run("-x A=3", ("OMPI_MCA_orte_default_hostfile", "/dev/null")), ["3"]);
}

#[test]
fn parameter_files_of_open_mpi_win() {
    let test_dir = prepare();
    let transports = |ask: TestCommand| {
        ask.shell_kernel("echo $OMPI_MCA_pml $OMPI_MCA_mpi_yield_when_idle")
            .run()
            .assert_status(0)
            .sorted_lines()
    };
    assert!(transports(dcmpiexec(&test_dir, ""))[0].starts_with("ob1"));
    let file = test_dir.write("mine.conf", "btl = self,tcp # by TCP\nmpi_yield_when_idle=0\n");
    assert_eq!(transports(dcmpiexec(&test_dir, "--mca mca_base_param_files").arg(&file)), [""]);
    std::fs::create_dir(test_dir.path(".openmpi")).unwrap();
    std::fs::rename(file, test_dir.path(".openmpi/mca-params.conf")).unwrap();
    assert_eq!(transports(dcmpiexec(&test_dir, "").env("HOME", test_dir.path(""))), [""]);
}

#[test]
fn open_mpi_chooses_its_transports_for_gpus() {
    let test_dir = prepare();
    let ask = dcmpiexec(&test_dir, "").env("ROCR_VISIBLE_DEVICES", "0");
    let ended = ask.shell_kernel("echo $OMPI_MCA_pml $OMPI_MCA_btl").run().assert_status(0);
    assert_eq!(ended.sorted_lines(), [""]);
}
