//! `dcrun --gather=mpi`, with the dcgather that `make gather` has built for each MPI.

use dc_integration::commands::directory;
use dc_integration::hosts::{Inside, Order};
use dc_integration::random::{Random, count};
use dc_integration::wait::until;
use dc_integration::{Cluster, Plan, process};
use nix::sys::signal::Signal;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const FALLBACK: &str = "results cannot be gathered by MPI, and are fetched from their nodes";
/// Four results, of which one on each host is not empty. As a gang the ranks have fixed hosts.
const KERNEL: &str =
    "echo on $(hostname) $DC_SUBTASK >&2; yes $DC_SUBTASK | head -c $((DC_SUBTASK % 2 ? 0 : BYTES))";
const BYTES: usize = 9_000_000;

fn start(what: &str) -> Option<(Cluster, [PathBuf; 2])> {
    let programs = ["mpich", "openmpi"].map(|mpi| directory().join(format!("dcgather-{mpi}")));
    if programs.iter().any(|program| !program.exists()) {
        dc_kit::skip!("{what}: tools/gather --debug builds dcgather");
        return None;
    }
    // From a shared directory the receiver would read all results itself.
    Some((Cluster::start(what, Plan::new(2, 2).keep("local").lease_ms(60_000))?, programs))
}

fn job<'a>(cluster: &'a Cluster, program: &Path, bytes: usize) -> Order<'a> {
    let options = "--mpi=native -n 4 -N 2 -m block --gather=mpi --result=stdout --merge concat:merged sh -c";
    cluster
        .ask(0, "dcrun")
        .words(options)
        .arg(KERNEL)
        .env("DC_GATHER", program)
        .env("BYTES", bytes.to_string())
}

/// Checks the merged file, and returns dcrun's messages.
fn finish(cluster: &Cluster, dcrun: Inside) -> String {
    let said = dcrun.finish().ends_with(0).err;
    let merged = cluster.net.shared().join("merged");
    assert!(
        fs::read_to_string(&merged).unwrap() == ["0\n", "2\n"].map(|line| line.repeat(BYTES / 2)).concat(),
        "{said}"
    );
    fs::remove_file(merged).unwrap();
    assert!(!said.contains("computed again"), "{said}");
    assert_both_hosts_had_data(&said);
    said
}

/// Otherwise the root might have read all data itself.
fn assert_both_hosts_had_data(said: &str) {
    for host in ["n1", "n2"] {
        assert!([0, 2].iter().any(|subtask| said.contains(&format!("on {host} {subtask}"))), "{said}");
    }
}

#[test]
fn a_gather_that_fails_or_hangs_costs_no_result() {
    let Some((cluster, _)) = start("a gather that fails") else { return };
    let said = finish(&cluster, job(&cluster, Path::new("/bin/false"), BYTES).start());
    assert!(said.contains(FALLBACK), "{said}");
    let hangs = cluster.net.shared().join("hangs");
    fs::write(&hangs, "#!/bin/sh\ntrap '' TERM\nsleep 1000\n").unwrap();
    fs::set_permissions(&hangs, fs::Permissions::from_mode(0o755)).unwrap();
    let said = finish(&cluster, job(&cluster, &hangs, BYTES).env("DC_MPI_TIMEOUT", "1").start());
    assert!(said.contains(FALLBACK) && said.contains("DC_MPI_TIMEOUT"), "{said}");
    cluster.ends_clean();
}

/// A script in front of dcgather damages a result on the sender's host.
#[test]
fn a_result_that_arrives_damaged_is_fetched_again() {
    let Some((cluster, [program, _])) = start("a damaged result") else { return };
    let damages = cluster.net.shared().join("damages");
    let script = format!(
        r#"#!/bin/sh -e
        mkdir -p copy$DC_RANK && cp -r "$(dirname $DC_SPOOL)/$2" copy$DC_RANK
        for file in $(find copy$DC_RANK -name '*.result' -size +1M); do
            [ $DC_RANK = 0 ] || printf x | dd of=$file bs=1 seek=500000 conv=notrunc status=none
        done
        DC_SPOOL=copy$DC_RANK/own exec {} "$@""#,
        program.display()
    );
    fs::write(&damages, script).unwrap();
    fs::set_permissions(&damages, fs::Permissions::from_mode(0o755)).unwrap();
    let said = finish(&cluster, job(&cluster, &damages, BYTES).start());
    assert!(said.contains(FALLBACK) && said.contains("wrong checksum"), "{said}");
    cluster.ends_clean();
}

/// The first gather with each MPI is undisturbed; in `DC_KILLS` more a process is killed at a random moment.
#[test]
fn results_come_home_by_mpi_although_a_process_is_killed() {
    let Some((cluster, programs)) = start("results that come by MPI") else { return };
    let mut random = Random::of_this_run("killed gathers");
    let running = || -> Vec<i32> {
        let all = cluster.net.hosts().iter().flat_map(|host| host.processes());
        all.filter(|one| one.name.starts_with("dcgather")).map(|one| one.pid).collect()
    };
    for program in &programs {
        let gathering = || {
            let dcrun = job(&cluster, program, BYTES).start();
            until("dcgather", || (!running().is_empty() || dcrun.status().is_some()).then_some(()));
            dcrun
        };
        let (dcrun, began) = (gathering(), Instant::now());
        until("the end of dcgather", || running().is_empty().then_some(()));
        let mut lasts = began.elapsed();
        let said = finish(&cluster, dcrun);
        assert!(!said.contains(FALLBACK), "{said}");
        let (mut kills, mut fallbacks) = (0, 0);
        while kills < count("DC_KILLS", 1) {
            let dcrun = gathering();
            let _ = dcrun.ends_within(lasts * random.below(1000) as u32 / 1000);
            let victims = running();
            match victims.get(random.below(victims.len().max(1) as u64) as usize) {
                Some(pid) => kills += u64::from(process::signal(*pid, Signal::SIGKILL)),
                None => lasts = lasts * 19 / 20,
            }
            fallbacks += u64::from(finish(&cluster, dcrun).contains(FALLBACK));
        }
        let name = program.file_name().unwrap().display();
        println!("trust: {name} killed: {kills} times, {fallbacks} of them not repeated by MPI");
        assert!(fallbacks <= kills / 10, "a killed gather is tried again");
    }
    cluster.ends_clean();
}

#[test]
#[ignore = "writes 13 GiB for each MPI; a part of tools/trust"]
fn a_process_sends_more_than_2_gib() {
    let Some((cluster, programs)) = start("large results by MPI") else { return };
    let (bytes, limit) = ((2 << 30) + 1000, Duration::from_secs(900));
    for program in &programs {
        let said = job(&cluster, program, bytes).start().finish_within(limit).ends_with(0).err;
        assert!(!said.contains(FALLBACK), "{said}");
        assert_both_hosts_had_data(&said);
        let same = format!("for i in 0 2; do yes $i | head -c {bytes}; done | cmp - merged && rm merged");
        cluster.ask(0, "sh").arg("-c").arg(same).start().finish_within(limit).ends_with(0);
    }
    println!("trust: a result sent by MPI to another host: {bytes} bytes");
    cluster.ends_clean();
}
