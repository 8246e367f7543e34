//! Debian's LAMMPS, GROMACS and Quantum ESPRESSO, with nothing but `--recipe`, on two of three nodes. After each fault
//! the result is that of an undisturbed run, and the job has gone on from a checkpoint.

mod frames;
mod releases;

use super::{SUITE_DIR, cluster};
use dc_integration::wait::until;
use dc_integration::{TestCluster, workspace_root};
use dc_spool::layout::parse_checkpoint_file_name;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

const RUN_TIMEOUT: Duration = Duration::from_secs(600);
const ALL_FAULTS: [Fault; 6] =
    [Fault::KilledRank, Fault::Stop, Fault::TimeLimit, Fault::Preemption, Fault::Move, Fault::LostHost];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    KilledRank,
    LostHost,
    Stop,
    TimeLimit,
    Preemption,
    Move,
}

fn stored_steps(job: &Path, subtask: u32) -> BTreeSet<u64> {
    let files = job.join(format!("ckpt/{subtask:08}")).read_dir().into_iter().flatten().flatten();
    files.filter_map(|file| Some(parse_checkpoint_file_name(&file.file_name())?.step)).collect()
}

/// The newest step of which both ranks have a checkpoint in the job's directory.
fn newest_step(job: &Path) -> Option<u64> {
    stored_steps(job, 0).intersection(&stored_steps(job, 1)).copied().max()
}

fn check(recipe: &str, program: &str, faults: &[Fault]) {
    let Some(mut cluster) = cluster(recipe) else { return };
    if cluster.host(0).sh(&format!("command -v {program}")).run().stdout.is_empty() {
        return dc_test_support::skip!("needs {program}: apt-get install lammps gromacs quantum-espresso");
    }
    let script = workspace_root().join(SUITE_DIR).join("applications.sh");
    let mut results = Vec::new();
    for fault in [None].into_iter().chain(faults.iter().copied().map(Some)) {
        let dir = cluster.net.shared_dir().join(format!("run{}", results.len()));
        std::fs::create_dir(&dir).unwrap();
        let start = |cluster: &TestCluster, task: &str, options: &str| {
            cluster.command(0, &script).args(&format!("{task} {recipe} {options}")).dir(&dir).start()
        };
        let _ = start(&cluster, "prepare", "").finish().assert_status(0);
        let options = if fault.is_some() { "-n 2 --continue job" } else { "-n 1" };
        let mut dcrun = start(&cluster, "run", options);
        let mut stored_step = 0;
        if let Some(fault) = fault {
            let runs_on = |host: &usize| !cluster.host(*host).processes_named(program).is_empty();
            let (first, second);
            (first, second, stored_step) = until("a checkpoint", || {
                let hosts: Vec<_> = (1..4).filter(runs_on).collect();
                Some((*hosts.first()?, *hosts.get(1)?, newest_step(&dir.join("job"))?))
            });
            let ok = |line: String| _ = cluster.command(0, "sh").arg("-c").arg(line).run().assert_status(0);
            match fault {
                Fault::KilledRank => assert_eq!(
                    until("a rank", || Some(cluster.host(second).kill_named(program)).filter(|it| *it > 0)),
                    1
                ),
                Fault::LostHost => cluster.host(first).power_off(),
                Fault::Preemption => ok("dcrun -p urgent -N 3 -n 3 true".to_owned()),
                Fault::Move => ok(format!("dcctl drain --move {}", cluster.host(first).name())),
                Fault::Stop => {
                    dcrun.signal(Signal::SIGTERM);
                    let _ = dcrun.finish_within(RUN_TIMEOUT).assert_status(143);
                    dcrun = start(&cluster, "run", options);
                }
                Fault::TimeLimit => {
                    // A limit that is given at the start could end before the first checkpoint, or after the program.
                    ok("dcctl update $(dcqueue -h -o id) time=0:01".to_owned());
                    let _ = dcrun.finish_within(RUN_TIMEOUT).assert_status(124);
                    dcrun = start(&cluster, "run", &format!("{options} -t 1h"));
                }
            }
        }
        let stderr = dcrun.finish_within(RUN_TIMEOUT).assert_status(0).stderr;
        assert!(fault.is_none() || stderr.contains("goes on from "), "{fault:?}: {stderr}");
        // A restart on the program's own files names no generation.
        for after_word in stderr.split(", generation ").skip(1) {
            let step: u64 = after_word.split(' ').next().unwrap().parse().unwrap();
            assert!(step >= stored_step, "{fault:?}, after step {stored_step}: {stderr}");
        }
        assert!(!stderr.contains("from the beginning"), "{fault:?}: {stderr}");
        results.push(start(&cluster, "result", "").finish().assert_status(0).stdout);
        assert!(results[0].starts_with("result -") && !results[0].contains("0.000"), "{}", results[0]);
        assert_eq!(results.last(), results.first(), "{fault:?}: {stderr}");
        let _ = cluster.command(0, "dcctl").args("resume n[2-4]").run();
        if let Some(off) = (1..4).find(|host| !cluster.host(*host).is_on()) {
            cluster.power_on(off);
        }
    }
    println!("trust: {program} by its recipe: {} faults", faults.len());
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn lammps_survives_a_killed_rank() {
    check("lammps", "lmp", &[Fault::KilledRank]);
}

#[test]
#[ignore = "takes minutes: make trust"]
fn lammps_survives_all_faults() {
    check("lammps", "lmp", &ALL_FAULTS);
}

#[test]
#[ignore = "takes minutes: make trust"]
fn gromacs_survives_all_faults() {
    check("gromacs", "gmx_mpi", &ALL_FAULTS);
}

#[test]
#[ignore = "takes minutes: make trust"]
fn quantum_espresso_survives_all_faults() {
    check("qe", "pw.x", &ALL_FAULTS);
}
