//! Control groups hold ranks to their cores and memory.

use super::{add_node, can_enforce, dcrun, node_in};
use dc_host::cgroup::homes;
use dc_integration::{Scratch, Small, until};
use std::fs;

/// A script that tries to use all CPUs, and prints how many it then has and how many it was assigned.
const WIDEN: &str = "unset OMP_NUM_THREADS; echo $(taskset -c 0-1023 nproc) $(nproc)";
const TAKE_40M: &str = "dd if=/dev/zero of=/dev/null bs=40M count=1 status=none";

fn is_held(out: &str) -> bool {
    out.trim().split_once(' ').map(|(now, given)| now == given).unwrap()
}

fn groups_of(uuid: &str) -> usize {
    let homes = homes::prepare(&["cpuset", "memory"], None);
    let entries = homes.iter().flat_map(|home| fs::read_dir(&home.dir).unwrap()).flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().contains(uuid)).count()
}

#[test]
fn a_node_holds_ranks_to_their_cores_and_memory() {
    if !can_enforce() {
        return;
    }
    let mut small = Small::without_nodes();
    add_node(&mut small, "held", "topology = \"auto\"\nenforce = \"all\"");
    add_node(&mut small, "loose", "topology = \"auto\"\nenforce = \"none\"");
    let (held, loose) = (node_in(&small, "held", "up"), node_in(&small, "loose", "up"));
    assert_eq!([&held["enforced"], &loose["enforced"]], ["all", "none"]);
    assert!(small.said("dcinfo", &[]).1.contains("not enforced on 1"));
    let bound = dcrun(&small, "-w held", WIDEN).1;
    assert!(is_held(&bound), "{bound}");
    assert_eq!(dcrun(&small, "-w held --bind none", WIDEN).1, bound);
    assert_eq!(is_held(&dcrun(&small, "-w loose", WIDEN).1), loose["cores"] == 1);
    add_node(&mut small, "usual", "topology = \"auto\"");
    assert_eq!(node_in(&small, "usual", "up")["enforced"], "batch");
    // The script hides the signal, as a driver of worker processes does.
    let greedy = format!("{TAKE_40M} || exit 1");
    for (options, status) in [
        ("-w held --mem 20M", 253),
        ("-w held --mem 60M", 0),
        ("-w loose --mem 20M", 0),
        ("-w usual --mem 20M", 0),
    ] {
        let said = dcrun(&small, &format!("{options} --restarts 0"), &greedy);
        assert_eq!(said.0, status, "{options}: {said:?}");
    }
    for (node, status) in [("usual", 253), ("loose", 0)] {
        let said = small.said("dcbatch", &["-W", "-w", node, "--mem", "20M", "--wrap", &greedy]);
        assert_eq!(said.0, status, "{node}: {said:?}");
    }
    let (status, uuid, err) = dcrun(&small, "-w held --mem 20M", KILL_STARTER);
    assert_eq!(status, 0, "{err}");
    until("the groups' removal", || (groups_of(uuid.trim()) == 0).then_some(()));
}

const KILL_STARTER: &str = "if [ $DC_ATTEMPT = 1 ]; then kill -9 $PPID; else echo $DC_JOB_UUID; fi";

#[test]
fn one_machine_enforces_on_request() {
    let place = Scratch::new();
    place.dcrun("--mem 20M").script(TAKE_40M).run().ends_with(0);
    place.dcrun("true").env("DC_ENFORCE", "yes").run().ends_with(125).says(&["DC_ENFORCE=yes"]);
    if !can_enforce() {
        return;
    }
    let run = |options, script| place.dcrun(options).script(script).env("DC_ENFORCE", "all").run();
    run("--mem 20M --restarts 0", TAKE_40M).ends_with(253);
    assert!(run("-n 20", WIDEN).ends_with(0).out().lines().all(is_held));
    assert_eq!(groups_of(run("--mem 20M", KILL_STARTER).ends_with(0).out().trim()), 0);
}
