//! `dcrun --map` on several hosts: reducers on the nodes, and files that only some nodes have.

use dc_integration::hosts::HostCommand;
use dc_integration::random::count_from_env;
use dc_integration::wait::within;
use dc_integration::{ClusterSpec, TestCluster};
use std::time::Duration;

/// Two tables of `$0` lines in all; every key is in `left` at most once.
const MAKE_TABLES: &str = r#"
    awk -v n=$(($0 / 4)) 'BEGIN { for (i = 0; i < n; i++) printf "k%09d\t%040d\n", i * 7919 % 1000000007, i }' >left
    awk -v n=$(($0 * 3 / 4)) -v keys=$(($0 / 3)) \
        'BEGIN { srand(1); for (i = 0; i < n; i++) printf "k%09d\t%040d\n", int(rand() * keys) * 7919 % 1000000007, i }' >right"#;
const TAG_MAPPER: &str = r#"sed "s/\t/\t$mapreduce_map_input_file\t/""#;
/// The first reducer that starts on a host other than dcrun's waits there, and is lost with it.
const WAIT_ONCE: &str =
    "if [ $HOSTNAME != $LOGIN_HOST ] && mkdir victim 2>/dev/null; then hostname >victim/name; sleep 1000; fi";
const JOIN_REDUCER: &str = r#"awk -F '\t' -v OFS='\t' '$2 == "left" { key = $1; value = $3; next } $1 == key { print $1, value, $3 }'"#;
const COMPARE: &str = r#"
    export LC_ALL=C
    sort left >left.sorted; sort right >right.sorted
    sort -m left.sorted right.sorted | cmp - sorted
    join -t "$(printf '\t')" left.sorted right.sorted | cmp - joined
    test -s joined; ! ls -d dc-map-*"#;

/// DC_MAP_LINES is 40 million for 2 GB.
#[test]
fn reducers_join_and_sort_as_coreutils_although_a_node_is_lost() {
    let Some(cluster) = TestCluster::start("reducers on three hosts", ClusterSpec::new(3, 2)) else { return };
    let lines = count_from_env("DC_MAP_LINES", 60_000);
    let limit = Duration::from_secs(120 + lines / 40_000);
    let sh = |script: &str| {
        let _ = cluster
            .command(0, "sh")
            .arg("-ec")
            .arg(script)
            .arg(lines.to_string())
            .start()
            .finish_within(limit)
            .assert_status(0);
    };
    sh(MAKE_TABLES);
    let start = |mapper: &str, reducer: &str, output: &str| {
        let dcrun = cluster
            .command(0, "dcrun")
            .args("--reducers 3 --ntasks-per-node 1 --sort line --map")
            .arg(mapper)
            .arg("--reduce")
            .arg(reducer);
        dcrun
            .args(&format!("--merge concat:{output} left right"))
            .env("LOGIN_HOST", cluster.host(0).name())
            .start()
    };
    let _ = start("cat", "cat", "sorted").finish_within(limit).assert_status(0);

    let join = start(TAG_MAPPER, &format!("{WAIT_ONCE}; {JOIN_REDUCER}"), "joined");
    let victim = within(limit, || {
        let name = std::fs::read_to_string(cluster.net.shared_dir().join("victim/name")).ok()?;
        (1..3).find(|host| name.trim() == cluster.host(*host).name())
    });
    cluster.host(victim.unwrap_or_else(|| panic!("{}", join.diagnostics()))).power_off();
    let _ = join.finish_within(limit).assert_status(0);
    sh(COMPARE);
    println!("trust: a join and a sort with three reducers and a lost node: {lines} lines");
}

#[test]
fn a_file_is_mapped_on_a_node_that_has_it() {
    let Some(cluster) = TestCluster::start("files on single hosts", ClusterSpec::new(3, 2)) else { return };
    let private = cluster.host(0).private_dir();
    let files = [(2, "a"), (0, "b"), (1, "c"), (2, "d")].map(|(host, name)| {
        let path = private.join(name);
        std::fs::write(cluster.host(host).outside_path(&path), "1\n2\n3\n").unwrap();
        path.display().to_string()
    });
    let map = |rest: &str| {
        cluster.command(0, "dcrun").args("--piece 2 --map").arg("sed \"s/^/$HOSTNAME /\"").args(rest).run()
    };
    let lines =
        |host| (1..=3).map(|line| format!("{} {line}\n", cluster.host(host).name())).collect::<String>();
    for ranks in ["-n 1", ""] {
        assert_eq!(
            map(&format!("{ranks} {}", files.join(" "))).assert_status(0).stdout,
            [2, 0, 1, 2].map(lines).concat()
        );
    }
    let nowhere = map(&format!("{} nowhere", files[0])).assert_status(66);
    assert!(nowhere.stderr.contains("nowhere is on no node"), "{nowhere:?}");

    let piped = cluster.command(0, "sh").arg("-c").arg("seq 1000 | dcrun -N 3 --piece 1K --map cat -").run();
    assert_eq!(piped.assert_status(0).stdout.lines().count(), 1000);
    let detached = "seq 9 | dcrun --detach --map cat --reducers 2 --reduce cat - | xargs dcrun --attach";
    assert_eq!(
        cluster.command(0, "sh").arg("-c").arg(detached).run().assert_status(0).stdout.lines().count(),
        9
    );
    let _ = cluster.command(0, "sh").arg("-c").arg("! ls -d dc-map-*").run().assert_status(0);
    let kept = format!("{} && ls -d dc-map-*", detached.replace("--detach", "--detach --keep"));
    let _ = cluster.command(0, "sh").arg("-c").arg(kept).run().assert_status(0);
    cluster.assert_clean_shutdown();
}

/// A shell script in the directory that each host has for itself. `SHARED` serves the test alone.
fn on_own_disk<'a>(cluster: &'a TestCluster, script: &str) -> HostCommand<'a> {
    let directory = cluster.host(0).private_dir();
    let script = format!(
        "cd {}; export LC_ALL=C SHARED={}\n{script}",
        directory.display(),
        cluster.net.shared_dir().display()
    );
    cluster.command(0, "bash").arg("-ec").arg(script)
}

#[test]
fn a_lost_node_costs_only_its_own_pieces_unless_they_come_out_differently() {
    for (line_start, reducer_runs) in [("", "0 1 2"), ("$DC_ATTEMPT", "0 0 1 2")] {
        let spec = ClusterSpec::new(3, 1).lease_ms(6000).keep("local");
        let Some(cluster) = TestCluster::start("reducers without a shared directory", spec) else { return };
        // Each node maps one piece. Then only the first node takes work, so the reducers run there in turn.
        let script = format!(
            r#"echo 'sed "s/^/{line_start}:/"; hostname >>$SHARED/mapped; until [ -e $SHARED/drained ]; do sleep 0.05; done' >map.sh
            echo 'cat; echo $mapreduce_task_partition >>$SHARED/reduced; until [ -e $SHARED/go ]; do sleep 0.05; done' >reduce.sh
            seq 1000 1599 | dcrun --piece 1K --map 'sh map.sh' --reducers 3 --reduce 'sh reduce.sh' - >out &
            until [ "$(sort -u $SHARED/mapped 2>&- | wc -l)" = 3 ]; do kill -0 $!; sleep 0.05; done
            dcctl drain n2,n3 >&2; touch $SHARED/drained; wait $!
            sort -c out; cut -d: -f2 out | sort | cmp - <(seq 1000 1599); sort $SHARED/mapped $SHARED/reduced | xargs"#
        );
        let job = on_own_disk(&cluster, &script).start();
        let shared = cluster.net.shared_dir();
        let first = within(Duration::from_secs(60), || shared.join("reduced").metadata().ok());
        assert!(first.is_some(), "{}", job.diagnostics());
        cluster.host(2).power_off();
        std::fs::write(shared.join("go"), "").unwrap();
        let ended = job.finish_within(Duration::from_secs(120)).assert_status(0);
        assert_eq!(ended.stdout, format!("{reducer_runs} n1 n1 n2 n3\n"), "{ended:?}");
    }
}

#[test]
fn an_input_that_is_sent_along_counts_before_a_file_of_the_node() {
    let Some(cluster) = TestCluster::start("two files under one path", ClusterSpec::new(2, 1)) else {
        return;
    };
    let script = "dcrun -w n2 -n 1 sh -c 'echo older >d'; echo new >d; dcrun -w n2 --map cat --bcast d d";
    assert_eq!(on_own_disk(&cluster, script).run().assert_status(0).stdout, "new\n");
}

#[test]
fn a_directory_that_no_node_sees_is_refused() {
    let Some(cluster) = TestCluster::start("a map to continue", ClusterSpec::new(2, 1)) else { return };
    let refused =
        on_own_disk(&cluster, "seq 9 | dcrun -w n2 --continue job --map cat -").run().assert_status(125);
    assert!(refused.stderr.contains("no node sees"), "{refused:?}");
}

/// DC_PAGES is 2 million for 2 GB.
#[test]
#[ignore = "needs SeaweedFS: make trust runs it"]
fn pagerank_through_a_store_equals_the_serial_one_although_a_node_is_lost() {
    let Some(cluster) = TestCluster::start("PageRank", ClusterSpec::new(3, 1).lease_ms(20_000)) else {
        return;
    };
    let pages = count_from_env("DC_PAGES", 20_000);
    let limit = Duration::from_secs(300 + pages / 500);
    let command = on_own_disk(&cluster, include_str!("map_reduce/pagerank.sh"));
    let job = command.env("PAGES", pages.to_string()).env("ADDRESS", cluster.host(0).address()).start();
    let waiting = within(limit, || cluster.net.shared_dir().join("victim").metadata().ok());
    assert!(waiting.is_some(), "{}", job.diagnostics());
    cluster.host(2).power_off();
    let ended = job.finish_within(limit).assert_status(0);
    println!("trust: three rounds of PageRank through S3 with a lost node: {} bytes", ended.stdout.trim());
}
