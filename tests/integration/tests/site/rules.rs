//! Features, QOS, reservations, licenses, several queues and GPU limits through the real commands. The transcripts in
//! dcsched/tests/simulation/order have the rules themselves.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

use dc_integration::small::Small;
use dc_integration::until;

const WAITS: &str = "touch started$DC_JOB_ID; while [ ! -e go ]; do sleep 0.05; done";
const TABLES: &str = "lease = '60s'
[limits]
gpus = 1
[[nodes]]
name = 'n1'
features = ['old']
[[nodes]]
name = 'n2'
features = ['new', 'ib']
resources = 'gpu:2'
[[queues]]
name = 'a'
nodes = 'n1'
[[queues]]
name = 'b'
nodes = 'n2'
[[qos]]
name = 'debug'
time_max = '10m'
[[licenses]]
name = 'lab'
count = 3
";

fn start() -> Small {
    let mut small = Small::without_nodes();
    small.configure(TABLES);
    assert!(said(&small, "dcctl reload").contains("queues qos licenses features"));
    for name in ["n1", "n2"] {
        small.spawn("dcd", &["--name", name]);
    }
    two_nodes(&small);
    small
}

fn two_nodes(small: &Small) {
    until("two nodes", || (small.rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
}

/// Runs a command, and returns both streams with single spaces, followed by its status in brackets unless that is 0.
fn said(small: &Small, line: &str) -> String {
    let words: Vec<_> = line.split(' ').map(|word| if word == "WAITS" { WAITS } else { word }).collect();
    let (status, out, err) = small.said(words[0], &words[1..]);
    let text = [out, err, if status == 0 { String::new() } else { format!("[{status}]") }].concat();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn has(small: &Small, line: &str, part: &str) {
    let text = said(small, line);
    assert!(text.contains(part), "{line}: {text}");
}

fn started(small: &Small, id: u32) {
    until("the job's start", || small.path(&format!("started{id}")).exists().then_some(()));
}

#[test]
fn options_are_obeyed_or_refused() {
    let small = start();
    assert_eq!(said(&small, "dcinfo -h -o name,features"), "n1 old n2 new,ib");
    assert_eq!(said(&small, "dcrun -q -p a,b --constraint ib&new printenv DC_NODELIST"), "n2");
    for (line, why) in [
        ("dcbatch -C ib --wrap true", "no node for it within its --constraint"),
        ("dcbatch -C old*2 --wrap true", "counts of nodes are not supported"),
        ("dcbatch -q long --wrap true", "use one of: debug, normal"),
        ("dcbatch -q debug -t 11 -a 1-2 --wrap true", "QOS debug allows"),
        ("dcbatch -L lab:4 --test-only --wrap true", "there are 3"),
        ("dcbatch -p b -G 2 --wrap true", "limits.gpus"),
        ("dcrun --reservation r true", "reservation r is not in dc.toml"),
        ("dcrun --local --licenses lab true", "--licenses"),
    ] {
        let text = said(&small, line);
        assert!(text.contains(why) && text.ends_with("[125]"), "{line}: {text}");
    }

    let reserved =
        "[[reservations]]\nname = 'r'\nnodes = 'n1'\nfrom = 2020-01-01\nuntil = 2120-01-01\nusers = 'all'";
    small.configure(&format!("{TABLES}{reserved}"));
    has(&small, "dcctl reload", "changed: reservations");
    has(&small, "dcctl reservations", "r active 2020-01-01T00:00:00 2120-01-01T00:00:00 0 all - n1");
    has(&small, "dcinfo -l", "reservation r is over in");
    assert_eq!(said(&small, "dcbatch --parsable --wrap WAITS"), "2");
    has(&small, "dcctl explain 2", "waits for reservation r");
    assert_eq!(said(&small, "dcctl update 2 reservation=r qos=debug"), "job 2 is changed");
    started(&small, 2);
    has(&small, "dcctl qos", "debug 0 10:00 1 1 0");
    small.configure(&format!("{TABLES}{}", reserved.replace("2120", "2021")));
    has(&small, "dcctl reload", "changed: reservations");
    until("the stop", || (said(&small, "dcacct -j 2 -n -o state") == "timeout").then_some(()));
    has(&small, "dcctl explain 2", "stopped at the end of reservation r");
}

#[test]
fn licenses_queues_and_gpus_outlast_a_restart() {
    let mut small = start();
    assert_eq!(said(&small, "dcbatch --parsable -p a,b -G 1 -L lab -q debug -C ib --wrap WAITS"), "1");
    assert_eq!(said(&small, "dcbatch --parsable -a 1-3 -L lab --wrap WAITS"), "2");
    assert_eq!(said(&small, "dcbatch --parsable -p a,b -L lab --wrap WAITS"), "3");
    assert_eq!(said(&small, "dcbatch --parsable -p b -G 1 --wrap WAITS"), "4");
    [1, 2].into_iter().for_each(|id| started(&small, id));
    small.kill_dcsched();
    small.start_dcsched();
    two_nodes(&small);
    until("the count", || said(&small, "dcctl explain 3").contains("lab: 3 of 3 are in use").then_some(()));
    assert_eq!(said(&small, "dcctl licenses"), "LICENSE TOTAL USED FREE lab 3 3 0");
    has(&small, "dcctl explain 4", "a user may have 1 GPUs");
    assert_eq!(small.rows("dcctl", &["queues"], "queues")[1]["gpus"], 1);
    assert_eq!(said(&small, "dcqueue -h -j 3 -p b -o queue,state"), "a,b waiting");

    // Queue a is full: the license that job 1 gives back starts job 3 in b.
    assert_eq!(said(&small, "dcctl hold 4"), "job 4 is held");
    said(&small, "dccancel 1");
    started(&small, 3);
    assert_eq!(said(&small, "dcqueue -h -j 3 -o queue,state"), "b running");
    std::fs::write(small.path("go"), "").unwrap();
    until("the ends", || said(&small, "dcctl licenses").ends_with("lab 3 0 3").then_some(()));
    assert_eq!(said(&small, "dcacct -j 1 -n -P -o queue,qos,licenses,constraint,gpus"), "b|debug|lab|ib|1");
    assert_eq!(said(&small, "dcacct -j 3 -n -P -o queue,gpus"), "b|0");
    let job = &small.rows("dcacct", &["-j", "1"], "jobs")[0];
    assert!(job["gpu_ms"].as_u64() > Some(0) && job["gpu_ms"] == job["elapsed_ms"], "{job}");
    assert!(small.rows("dcctl", &["shares"], "shares")[0]["gpu_hours"].as_f64() > Some(0.0));
}
