//! contrib/prometheus, checked by promtool and run by a real Prometheus.

use super::{is_installed, text};
use dc_integration::cluster::{EtcdCluster, HEADS};
use dc_integration::{ClusterSpec, FailoverCluster, TestCluster, until, workspace_root};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

const METRICS: &str = "metrics = \"127.0.0.1:9771\"";
const PROXY: &str = "/usr/lib/systemd/systemd-socket-proxyd";

fn rules() -> String {
    text(workspace_root().join("contrib/prometheus/dc-rules.yml"))
}

fn words_of_rules(begin: &str) -> BTreeSet<String> {
    let rules = rules();
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with(begin)).map(str::to_owned).collect()
}

#[test]
fn promtool_accepts_the_rules_and_their_tests() {
    if !is_installed("/usr/bin/promtool", "the rules for Prometheus") {
        return;
    }
    for words in [["check", "rules", "dc-rules.yml"], ["test", "rules", "dc-rules.test.yml"]] {
        let ended = Command::new("promtool")
            .args(words)
            .current_dir(workspace_root().join("contrib/prometheus"))
            .output()
            .unwrap();
        assert!(
            ended.status.success(),
            "{}",
            String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat())
        );
    }
}

#[test]
fn metrics_named_in_alert_rules_exist() {
    let what = "the metrics of the rules";
    if !EtcdCluster::is_installed(what) {
        return;
    }
    let plan = ClusterSpec { scheduler: METRICS.to_owned(), ..ClusterSpec::new(1, 1) };
    let Some(mut cluster) = TestCluster::create(what, plan) else { return };
    let mut etcd = EtcdCluster::new(&cluster.net, &[0]);
    etcd.start_all(&cluster.net);
    fs::write(cluster.config_path(), text(cluster.config_path()) + &etcd.failover_table(&cluster.net))
        .unwrap();
    cluster.start_dcsched();
    let curl = |words: &str| {
        cluster.command(0, "curl").dir(EtcdCluster::certificate_dir(&cluster.net)).args(words).run().stdout
    };
    let ours = until("the leader's metrics", || {
        Some(curl("-s http://127.0.0.1:9771/metrics")).filter(|page| page.contains("dc_leader 1"))
    });
    let theirs = curl("-s --cacert ca.pem --cert member.pem --key member.key https://n1:7702/metrics");
    let manual = text(workspace_root().join("man/dcsched.8"));
    for (begin, page) in [("dc_", ours), ("etcd_", theirs)] {
        assert!(words_of_rules(begin).len() >= 2);
        for name in words_of_rules(begin) {
            assert!(page.contains(&format!("# TYPE {} ", name.trim_end_matches("_total"))), "{name}");
            assert!(begin != "dc_" || manual.contains(&name), "dcsched(8) lacks {name}");
        }
    }
}

/// The rules with two seconds for each `for`, and with limits on etcd's space that an idle cluster exceeds.
fn quick_rules() -> String {
    let line = |line: &str| match line.split_once(" for: ") {
        Some((indent, _)) => format!("{indent} for: 2s\n"),
        None => format!("{line}\n").replace(">= 256 * 1024 * 1024", ">= 1").replace(">= 0.8\n", "> 0\n"),
    };
    rules().lines().map(line).collect()
}

const CONFIGURATION: &str = r#"
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [rules.yml]
scrape_configs:
  - job_name: dcsched
    static_configs: [{targets: ["n2:9770", "n3:9770", "n4:9770"]}]
  - job_name: dc-etcd
    scheme: https
    tls_config: {ca_file: etcd/ca.pem, cert_file: etcd/member.pem, key_file: etcd/member.key}
    static_configs: [{targets: ["n2:7702"]}]
"#;

/// The names of the alerts in the answer to a query.
fn alerts(heads: &FailoverCluster, query: &str) -> BTreeSet<String> {
    let curl = heads.command(0, "curl").args("-s http://127.0.0.1:9090/api/v1/query --data-urlencode");
    let answer: Value =
        serde_json::from_str(&curl.arg(format!("query={query}")).run().stdout).unwrap_or_default();
    let series = answer["data"]["result"].as_array().into_iter().flatten();
    series.map(|it| it["metric"]["alertname"].as_str().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "three heads and a Prometheus for a minute or two; tools/trust runs it"]
fn a_real_prometheus_fires_each_rule_once() {
    let what = "a real Prometheus";
    if !is_installed("/usr/bin/prometheus", what) || !is_installed(PROXY, what) {
        return;
    }
    let tables = "[alarms]\ncommand = \"false\"\nhold = \"0s\"\n".to_owned();
    let plan = ClusterSpec::with_heads(3, 1).lease_ms(10_000).disk(3, 300 << 20).disk(4, 300 << 20);
    let plan = ClusterSpec { scheduler: METRICS.to_owned(), tables, has_wrong_clocks: true, ..plan };
    let Some(mut heads) = FailoverCluster::start(what, plan) else {
        return;
    };
    let proxy = format!("-l 0.0.0.0:9770 {PROXY} 127.0.0.1:9771");
    let _proxies = HEADS.map(|head| heads.command(head, "systemd-socket-activate").args(&proxy).start());
    fs::write(heads.net.shared_dir().join("rules.yml"), quick_rules()).unwrap();
    fs::write(heads.net.shared_dir().join("prometheus.yml"), CONFIGURATION).unwrap();
    let words = "--config.file prometheus.yml --storage.tsdb.path tsdb --web.listen-address 127.0.0.1:9090";
    let _prometheus = heads.command(0, "prometheus").args(words).start();
    let mut expected = BTreeSet::new();
    let mut fire = |heads: &FailoverCluster, names: &str| {
        expected.extend(names.split(' ').map(str::to_owned));
        let fired = || alerts(heads, "max_over_time(ALERTS{alertstate=\"firing\"}[1h])");
        heads.wait_for(names, || fired().is_superset(&expected).then_some(()));
        // A takeover may last longer than the shortened `for`.
        assert!(fired().difference(&expected).all(|name| name == "DcNoLeader"), "{:?}", fired());
    };
    fire(&heads, "DcBackupOld DcEtcdLogLarge DcEtcdSpace");

    heads.restart_dcd_with_fake_clock(5);
    heads.clock(5).set_offset(7200);
    heads.clock(2).set_offset(-7200);
    fire(&heads, "DcNodeClockWrong DcClockWrong DcCommandFailed");
    heads.clock(2).set_offset(0);

    heads.command(0, "dcctl").args("drain n6").run().assert_status(0);
    heads.command(0, "dcbatch").args("-w n6 --wrap true").run().assert_status(0);
    heads.host(6).power_off();
    for host in [3, 4] {
        let fill = "fallocate -l $(($(df --output=avail . | tail -n 1) - 20000))K filler";
        heads.host(host).sh(fill).run().assert_status(0);
    }
    fire(&heads, "DcNodeDrained DcIdleCores DcNodeLost DcNodeDiskFull DcSchedulerDiskFull");

    heads.dcsched(1).kill();
    fire(&heads, "DcNewLeader DcStandbyLags");
    let lasting =
        "alertname=~\"DcNode.*|DcIdleCores|DcBackupOld|DcSchedulerDiskFull|DcNewLeader|DcStandbyLags\"";
    let by_changes =
        |test: &str| alerts(&heads, &format!("changes(ALERTS_FOR_STATE{{{lasting}}}[1h]) {test}"));
    assert_eq!((by_changes("== 0").len(), by_changes("> 0")), (9, BTreeSet::new()));

    heads.etcd.kill(1);
    heads.etcd.kill(2);
    fire(&heads, "DcNoQuorum DcUnhealthy DcNoLeader");
    heads.wait_for("no leader", || alerts(&heads, "ALERTS{alertstate=\"firing\"}").take("DcNoLeader"));
    assert_eq!(expected, words_of_rules("Dc"));
    println!("trust: rules fired by Prometheus: {}", expected.len());
}
