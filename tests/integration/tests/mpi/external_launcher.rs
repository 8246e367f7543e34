//! `--mpi=exec` with the user's own launcher: which one is chosen, what it receives, and which of its output is shown.
//! Also ranks under a low limit on open files.

use dc_integration::TestDir;

/// A fake mpirun that starts the ranks as Open MPI's launcher does, and saves its arguments and environment.
const MPIRUN: &str = r#"
if [ "$1" = --version ]; then echo "mpirun (Open MPI) 5.0.11"; exit; fi
echo "$*" >"$PLACE/arguments"
env >"$PLACE/launcher"
echo "the site says hello"
ranks=$2
while :; do
    case $1 in
        -n | --bind-to) shift 2 ;;
        --mca) shift 3 ;;
        --oversubscribe) shift ;;
        *) break ;;
    esac
done
rank=0
while [ $rank -lt $ranks ]; do
    OMPI_COMM_WORLD_RANK=$rank OMPI_COMM_WORLD_SIZE=$ranks "$@" &
    rank=$((rank + 1))
done
wait
echo "and goodbye" >&2
"#;

#[test]
fn the_first_launcher_on_path_starts_the_ranks_on_this_host() {
    let test_dir = TestDir::new();
    let own = test_dir.write_script("mpirun", MPIRUN);
    let path = format!("{}:{}", own.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let run = |options: &str| {
        let ask = test_dir.dcrun(&format!("-n 2 --oversubscribe --mpi=exec:openmpi {options}"));
        let ask = ask.env("PATH", &path).env("PLACE", test_dir.path("")).env("FLUX_JOB_ID", "f1");
        let ask = ask.env("PRTE_MCA_prte_default_hostfile", "/etc/site-hosts");
        ask.shell_kernel(r#"env >"$PLACE/rank.$DC_RANK"; echo "$DC_RANK of $DC_NTASKS""#)
            .run()
            .assert_status(0)
    };
    let done = run("-v");
    assert_eq!(done.stdout_text().lines().filter(|line| line.ends_with(" of 2")).count(), 2, "{done}");
    let done = done.assert_stderr_line(&["MPI launcher: the site says hello"]);
    let _ = done.assert_stderr_line(&["MPI launcher: and goodbye"]);
    let read = |name: &str| std::fs::read_to_string(test_dir.path(name)).unwrap();
    let arguments = read("arguments");
    for excluded in ["plm ^rsh,", "ras ^slurm,tm,pbs,", "pmix ^flux", "orte_default_hostfile none"] {
        assert!(arguments.contains(&format!("--mca {excluded}")), "{excluded}: {arguments}");
    }
    let first = |name: &str| {
        let all = read(name);
        all.lines().find_map(|line| line.strip_prefix("PRTE_MCA_prte_default_hostfile=")).map(str::to_owned)
    };
    assert_eq!(first("launcher").as_deref(), Some("none"), "it overrides the site's");
    assert_eq!(first("rank.0"), None);
    assert!(!read("rank.1").contains("PRTE_MCA_prte_tmpdir_base"));
    assert!(!run("").stderr_text().contains("MPI launcher"));
    test_dir.assert_no_leftovers();
}

#[test]
fn ranks_wait_for_free_file_descriptors() {
    let test_dir = TestDir::new();
    // The limit allows only 32 ranks at a time. Each rank exits once that many have started.
    let script =
        r#"echo start >>"$NOTES"; until [ "$(grep -c start "$NOTES")" -ge 32 ]; do sleep 0.02; done"#;
    let ask = test_dir
        .command("sh")
        .args("-c")
        .arg(r#"ulimit -n 128; exec "$@""#)
        .args("sh dcrun -n 60 --oversubscribe");
    let done = ask.shell_kernel(script).run().assert_status(0);
    assert_eq!(test_dir.logged("start").len(), 60, "none was started again: {done}");
    assert!(!done.stderr_text().contains("Too many open files"), "{done}");
}
