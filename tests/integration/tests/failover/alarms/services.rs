//! "Backups at another site" of dcsched(8) and an alarm, on hosts with systemd and dc's Debian package.

use super::text;
use crate::manual_page::booted::SystemdHosts;
use dc_integration::{until, workspace_root};

const ALARMS: &str = r#"[alarms]
command = 'curl -fsS file:///etc/hostname && logger -t dc-alarm "$DC_ALARM_SUMMARY"'
hold = "0s"
"#;

/// The section's examples, each as its lines without the prompt.
fn examples() -> Vec<Vec<String>> {
    let page = text(workspace_root().join("man/dcsched.8"));
    let section = page.split_once(".Sh BACKUPS AT ANOTHER SITE").unwrap().1.split_once(".Sh ").unwrap().0;
    let lines = |example: &str| {
        let lines = example.lines().skip(1).take_while(|line| *line != ".Ed");
        lines.map(|line| line.trim_start_matches("# ").to_owned()).collect()
    };
    section.split(".Bd ").skip(1).map(lines).collect()
}

#[test]
#[ignore = "boots four hosts; tools/trust runs it"]
fn systemd_units_send_backup_offsite_and_new_head_restores_it() {
    let Some(mut hosts) = SystemdHosts::start("the backup's unit", &["old", "new", "n1", "vault"]) else {
        return;
    };
    let examples = examples();
    for name in ["old", "new", "n1"] {
        hosts.run(name, "dpkg -i dcrun.deb && sed -i '/^limit.memlock/d' /etc/dc/exec.conf");
    }
    hosts.run("n1", &hosts.run("old", "dc-setup head"));
    hosts.run(
        "old",
        &format!("cat >>/etc/dc/dc.toml <<'END'\n{ALARMS}{}\nEND\ndcctl reload", examples[0].join("\n")),
    );
    until("the node", || hosts.run("old", "dcinfo -h -t up").contains("n1").then_some(()));
    hosts
        .run_as("ann", "old", "dcbatch -W -J booked --wrap true && dcbatch -H -J waits --wrap true")
        .assert_status(0);
    hosts.run("old", "dcctl drain n1");
    let has_alarm = |hosts: &SystemdHosts, name: &str, summary: &str| {
        until(summary, || hosts.run(name, "journalctl -q -t dc-alarm").contains(summary).then_some(()));
    };
    has_alarm(&hosts, "old", "node-drained begins: n1");

    // The user dc has no key yet.
    assert!(
        hosts
            .run("old", "! systemctl start dcsched-backup && systemctl is-failed dcsched-backup")
            .contains("failed")
    );
    hosts.run("vault", "useradd -m -p '*' dc && install -d -o dc /srv/dc ~dc/.ssh");
    for line in &examples[1] {
        // ssh-copy-id would ask for a password.
        let copy = "ssh vault 'cat >~dc/.ssh/authorized_keys' <~dc/.ssh/id_ed25519.pub && cp .ssh/known_hosts ~dc/.ssh";
        hosts.run("old", if line.contains("ssh-copy-id") { copy } else { line });
    }
    hosts.run("old", "test -s /var/lib/dc/scheduler/backed-up");

    hosts.destroy("old");
    hosts.run("new", "ssh vault 'cat /srv/dc/old-*.tar' >ARCHIVE");
    for line in &examples[3] {
        hosts.run(
            "new",
            if line.starts_with("editor") { "sed -i s/old:7700/new:7700/ /etc/dc/dc.toml" } else { line },
        );
    }
    hosts.run("n1", "dc-setup address new:7700");
    until("the node", || hosts.run("new", "dcinfo -h -t drained").contains("n1").then_some(()));
    hosts.run("new", "dcctl resume n1 && dcctl release 2");
    has_alarm(&hosts, "new", "node-drained ends: n1");
    let states = || hosts.run("new", "dcacct -anP -j 1,2 --format=state");
    until("both jobs in the books", || (states() == "completed\ncompleted\n").then_some(()));
    println!("trust: restores by the units: 1");
}
