//! An array above a limit is refused by its count, before memory is spent on its tasks.

use dc_integration::OneHostCluster;
use nix::sys::resource::{UsageWho, getrusage};

#[test]
fn a_refused_array_costs_no_memory() {
    let mut cluster = OneHostCluster::without_nodes();
    let refused = |name, args: &[&str], words: &str| {
        let (status, _, err) = cluster.run_captured(name, args);
        assert!(status == 125 && err.contains(words) && err.lines().count() == 1, "{args:?}: {err}");
    };
    std::fs::write(cluster.path("table"), "#DC -a 1-16000000\n@daily true\n").unwrap();
    refused("dccron", &["table"], "too large");
    for (limits, tasks, words) in [
        ("", "1-16000000", "16000000 subtasks, and the scheduler has room for only 10000000 more"),
        ("[limits]\nsubtasks = 20000", "1-9000000", "9000000 subtasks, and a user may have 20000"),
    ] {
        cluster.configure(limits);
        assert_eq!(cluster.run_captured("dcctl", &["reload"]).0, 0);
        for how in ["--hold", "--test-only"] {
            refused("dcbatch", &[how, "-a", tasks, "--wrap", "true"], words);
        }
    }
    assert_eq!(
        cluster.run_captured("dcbatch", &["--parsable", "-H", "-a", "1-20000", "--wrap", "true"]).1,
        "1\n"
    );
    cluster.kill_dcsched();
    // The peak of all processes that have ended. Four bytes for each task would be 61 MiB.
    let peak_mib = getrusage(UsageWho::RUSAGE_CHILDREN).unwrap().max_rss() >> 10;
    assert!(peak_mib < 60, "{peak_mib} MiB");
}
