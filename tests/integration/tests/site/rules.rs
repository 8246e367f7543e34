//! Features, QOS, reservations, licenses, several queues and GPU limits through the real commands. The transcripts in
//! dcsched/tests/simulation/order have the rules themselves.

use dc_integration::one_host_cluster::OneHostCluster;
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

fn start() -> OneHostCluster {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.configure(TABLES);
    assert!(output_of(&cluster, "dcctl reload").contains("queues qos licenses features"));
    for name in ["n1", "n2"] {
        cluster.spawn("dcd", &["--name", name]);
    }
    wait_for_two_nodes(&cluster);
    cluster
}

fn wait_for_two_nodes(cluster: &OneHostCluster) {
    until("two nodes", || (cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
}

/// Runs a command, and returns both streams with single spaces, followed by its status in brackets unless that is 0.
fn output_of(cluster: &OneHostCluster, line: &str) -> String {
    let words: Vec<_> = line.split(' ').map(|word| if word == "WAITS" { WAITS } else { word }).collect();
    let (status, out, err) = cluster.run_captured(words[0], &words[1..]);
    let text = [out, err, if status == 0 { String::new() } else { format!("[{status}]") }].concat();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_output_contains(cluster: &OneHostCluster, line: &str, part: &str) {
    let text = output_of(cluster, line);
    assert!(text.contains(part), "{line}: {text}");
}

fn wait_for_start(cluster: &OneHostCluster, id: u32) {
    until("the job's start", || cluster.path(&format!("started{id}")).exists().then_some(()));
}

#[test]
fn site_rule_options_are_obeyed_or_refused() {
    let cluster = start();
    assert_eq!(output_of(&cluster, "dcinfo -h -o name,features"), "n1 old n2 new,ib");
    assert_eq!(output_of(&cluster, "dcrun -q -p a,b --constraint ib&new printenv DC_NODELIST"), "n2");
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
        let text = output_of(&cluster, line);
        assert!(text.contains(why) && text.ends_with("[125]"), "{line}: {text}");
    }

    let reserved =
        "[[reservations]]\nname = 'r'\nnodes = 'n1'\nfrom = 2020-01-01\nuntil = 2120-01-01\nusers = 'all'";
    cluster.configure(&format!("{TABLES}{reserved}"));
    assert_output_contains(&cluster, "dcctl reload", "changed: reservations");
    assert_output_contains(
        &cluster,
        "dcctl reservations",
        "r active 2020-01-01T00:00:00 2120-01-01T00:00:00 0 all - n1",
    );
    assert_output_contains(&cluster, "dcinfo -l", "reservation r is over in");
    assert_eq!(output_of(&cluster, "dcbatch --parsable --wrap WAITS"), "2");
    assert_output_contains(&cluster, "dcctl explain 2", "waits for reservation r");
    assert_eq!(output_of(&cluster, "dcctl update 2 reservation=r qos=debug"), "job 2 is changed");
    wait_for_start(&cluster, 2);
    assert_output_contains(&cluster, "dcctl qos", "debug 0 10:00 1 1 0");
    cluster.configure(&format!("{TABLES}{}", reserved.replace("2120", "2021")));
    assert_output_contains(&cluster, "dcctl reload", "changed: reservations");
    until("the stop", || (output_of(&cluster, "dcacct -j 2 -n -o state") == "timeout").then_some(()));
    assert_output_contains(&cluster, "dcctl explain 2", "stopped at the end of reservation r");
}

#[test]
fn licenses_queues_and_gpus_outlast_a_restart() {
    let mut cluster = start();
    assert_eq!(output_of(&cluster, "dcbatch --parsable -p a,b -G 1 -L lab -q debug -C ib --wrap WAITS"), "1");
    assert_eq!(output_of(&cluster, "dcbatch --parsable -a 1-3 -L lab --wrap WAITS"), "2");
    assert_eq!(output_of(&cluster, "dcbatch --parsable -p a,b -L lab --wrap WAITS"), "3");
    assert_eq!(output_of(&cluster, "dcbatch --parsable -p b -G 1 --wrap WAITS"), "4");
    [1, 2].into_iter().for_each(|id| wait_for_start(&cluster, id));
    cluster.kill_dcsched();
    cluster.start_dcsched();
    wait_for_two_nodes(&cluster);
    until("the count", || {
        output_of(&cluster, "dcctl explain 3").contains("lab: 3 of 3 are in use").then_some(())
    });
    assert_eq!(output_of(&cluster, "dcctl licenses"), "LICENSE TOTAL USED FREE lab 3 3 0");
    assert_output_contains(&cluster, "dcctl explain 4", "a user may have 1 GPU ");
    assert_eq!(cluster.json_rows("dcctl", &["queues"], "queues")[1]["gpus"], 1);
    assert_eq!(output_of(&cluster, "dcqueue -h -j 3 -p b -o queue,state"), "a,b waiting");

    // Queue a is full: the license that job 1 gives back starts job 3 in b.
    assert_eq!(output_of(&cluster, "dcctl hold 4"), "job 4 is held");
    output_of(&cluster, "dccancel 1");
    wait_for_start(&cluster, 3);
    assert_eq!(output_of(&cluster, "dcqueue -h -j 3 -o queue,state"), "b running");
    std::fs::write(cluster.path("go"), "").unwrap();
    until("the ends", || output_of(&cluster, "dcctl licenses").ends_with("lab 3 0 3").then_some(()));
    assert_eq!(
        output_of(&cluster, "dcacct -j 1 -n -P -o queue,qos,licenses,constraint,gpus"),
        "b|debug|lab|ib|1"
    );
    assert_eq!(output_of(&cluster, "dcacct -j 3 -n -P -o queue,gpus"), "b|0");
    let job = &cluster.json_rows("dcacct", &["-j", "1"], "jobs")[0];
    assert!(job["gpu_ms"].as_u64() > Some(0) && job["gpu_ms"] == job["elapsed_ms"], "{job}");
    assert!(cluster.json_rows("dcctl", &["shares"], "shares")[0]["gpu_hours"].as_f64() > Some(0.0));
}
