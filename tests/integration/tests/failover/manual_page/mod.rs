//! dc-failover(7), typed on hosts with systemd, sshd, etcd and dc's Debian package. One job runs through all of it.

pub mod booted;
pub mod page;

use booted::SystemdHosts;
use dc_integration::cluster::{field, rows};
use dc_integration::until;
use page::TypedPage;

const HOSTS: &[&str] = &["head1", "head2", "head3", "head4", "n1", "login"];
const HEADS: [&str; 3] = ["head1", "head2", "head3"];
const BARE_HOSTS_SECTION: &str = "FROM BARE HOSTS";
const TURN_ON_SECTION: &str = "DESCRIPTION";
const REPLACING_SECTION: &str = "REPLACING AND ADDING HEADS";
const NO_QUORUM_SECTION: &str = "WITHOUT A QUORUM";

/// What contrib/systemd/README.md says for a container.
pub const IN_A_CONTAINER: &str =
    "(ulimit -l unlimited) 2>/dev/null || sed -i '/^limit.memlock/d' /etc/dc/exec.conf";
/// An operator's edits of dc.toml, which dc-setup must keep.
const EDITS: &str = r#"sed -i 's/^address = .*/ address=[  # [heads]\n  "head1:7700",\n]/' /etc/dc/dc.toml
printf '\n# Two jobs at once.\n[[licenses]]\nname = "kept"\ncount = 2\n' >>/etc/dc/dc.toml"#;

/// Prints the members of etcd that have no vote.
const LEARNERS: &str = "cd /etc/dc/etcd; etcdctl --endpoints https://head2:7702 --cacert ca.pem --cert member.pem \
    --key member.key member list | sed -n /true$/p";

struct FailoverPageCluster {
    hosts: SystemdHosts,
    page: TypedPage,
    /// The process of the page's long job.
    rank: i32,
    /// The names of all jobs that were accepted.
    jobs: Vec<String>,
}

impl FailoverPageCluster {
    fn from_bare_hosts() -> Option<Self> {
        let hosts = SystemdHosts::start("dc-failover(7)", HOSTS)?;
        let mut page = TypedPage::new("dc-failover.7");
        page.run_example(&hosts, BARE_HOSTS_SECTION, 0);
        hosts.run("n1", IN_A_CONTAINER);
        TypedPage::new("dc-setup.8").run_example(&hosts, "DESCRIPTION", 0);
        let rank = until("the long job", || ranks(&hosts).first().copied());
        Some(Self { hosts, page, rank, jobs: vec!["long".to_owned()] })
    }

    fn run_example(&mut self, section: &str, example: usize) {
        self.page.run_example(&self.hosts, section, example);
    }

    fn boot_bare(&mut self, name: &str) {
        self.hosts.boot(name);
        self.page.run_example_on(&self.hosts, BARE_HOSTS_SECTION, 0, |it| it == name);
    }

    /// Asserts that a user and root can work on each of these hosts, that no job is lost, and that the long job still
    /// runs.
    fn assert_serves(&mut self, names: &[&str]) {
        for name in names {
            let job = format!("job{}", self.jobs.len());
            let _ =
                self.hosts.run_as("bob", name, &format!("dcbatch -W -J {job} --wrap true")).assert_status(0);
            self.jobs.push(job);
            self.hosts.run(name, "dcctl reload");
        }
        let listed = rows(&self.hosts.run(names[0], "dcqueue --json -t all"), "jobs");
        let mut listed: Vec<_> = listed.iter().map(|job| field(job, "name")).collect();
        listed.sort();
        self.jobs.sort();
        assert_eq!(listed, self.jobs);
        assert_eq!(ranks(&self.hosts), [self.rank]);
    }

    /// Waits until exactly the three heads are members, with the same settings; returns the leader.
    fn wait_for_three_heads(&self) -> String {
        until("a leader and two standbys", || {
            let members = rows(&self.hosts.run("login", "dcctl members --json"), "members");
            let is_well = |row| field(row, "role") != "lost" && field(row, "config") == "same";
            let leader = members.iter().find(|row| field(row, "role") == "leader")?;
            (members.len() == 3 && members.iter().all(is_well)).then(|| field(leader, "name"))
        })
    }

    /// Asserts that root's command fails with one line.
    #[track_caller]
    fn assert_refuses(&self, name: &str, line: &str, reason: &str) {
        let said = self.hosts.run_as("root", name, line).assert_status(125).stderr;
        assert!(said.lines().count() == 1 && said.contains(reason), "{line}: {said}");
    }

    fn turn_on(&mut self) {
        self.hosts.run("head1", EDITS);
        self.assert_refuses("head2", "dc-setup standby head1", "fail-over is off on head1");
        self.assert_refuses("head2", "dc-setup standby head3", "head3 is no head");
        self.assert_refuses("head2", "dc-setup standby head2", "is this host");
        self.assert_refuses("head2", "dc-setup standby 'a;b'", "HEAD is the name");
        self.assert_refuses("head2", "dc-setup failover", "in no cluster");
        self.assert_refuses("head1", "dc-setup retire", "only head");
        self.assert_refuses("n1", "dc-setup address head1:7700,", "must be HOST:PORT");
        self.assert_refuses("n1", "dc-setup address head1:7700,head1:7700", "twice");
        self.run_example(TURN_ON_SECTION, 0);
        self.run_example("HOW ETCD RUNS", 0);
        let processes = "systemctl show -p MainPID dcsched dc-etcd";
        let before = HEADS.map(|head| self.hosts.run(head, processes));
        self.run_example(TURN_ON_SECTION, 0);
        assert_eq!(
            HEADS.map(|head| self.hosts.run(head, processes)),
            before,
            "a repetition restarts nothing"
        );
        assert_eq!(self.wait_for_three_heads(), "head1");
        let config = self.hosts.run("head3", "cat /etc/dc/dc.toml");
        assert!(config.contains("# Two jobs at once.\n[[licenses]]\nname = \"kept\""), "{config}");
        self.hosts.run("login", "dc-setup login head3");
        self.assert_serves(&["login", "head1", "head2", "head3"]);
        self.assert_refuses("head2", "dc-setup head", "leader's host");
        self.hosts.run("head2", "systemctl is-active dcsched-backup.timer && systemctl start dcsched-backup");
        // etcd warns of each request with a needless header.
        let lines = self.hosts.run("head1", "journalctl -q -u dc-etcd | grep warn | grep gateway | wc -l");
        assert!(lines.trim().parse::<u32>().unwrap() < 200, "{lines} warnings of etcd");
    }

    /// Asserts that users can read no secret, and that etcd serves no client without a certificate.
    fn assert_secrets_protected(&self) {
        for head in HEADS {
            let readable = "find /etc/dc/etcd /var/lib/dc -type f -readable 2>/dev/null | sort";
            let public = ["ca.pem", "environment", "member.pem"].map(|name| format!("/etc/dc/etcd/{name}\n"));
            assert_eq!(self.hosts.run_as("ann", head, readable).stdout, public.concat());
            assert_eq!(
                self.hosts.run(head, "ss -Hltnp | awk '/etcd/ { print $4 }' | sort"),
                "*:7702\n*:7703\n"
            );
        }
        for port in [7702, 7703] {
            let ask = format!("curl -sf --http1.1 --cacert /etc/dc/etcd/ca.pem https://head1:{port}/version");
            assert_ne!(self.hosts.run_as("ann", "head2", &ask).code, 0);
            self.hosts
                .run("head2", &format!("{ask} --cert /etc/dc/etcd/member.pem --key /etc/dc/etcd/member.key"));
        }
    }

    fn fail_over_and_replace(&mut self) {
        self.hosts.destroy("head1");
        self.run_example("A FAIL-OVER", 0);
        self.jobs.push("after".to_owned());
        self.assert_serves(&["login", "head2", "head3"]);
        self.boot_bare("head1");
        self.run_example(REPLACING_SECTION, 0);
        self.wait_for_three_heads();
        self.assert_serves(&["head1"]);
        // A standby whose records the log no longer keeps.
        self.hosts.run("head1", "systemctl stop dcsched && dcsched failover forget head1");
        self.assert_serves(&["login"]);
        self.run_example(REPLACING_SECTION, 0);
        self.wait_for_three_heads();
    }

    fn add_and_remove(&mut self) {
        // Debian's own etcd runs there too, and a first try fails after etcd has admitted the member.
        self.hosts.run("head4", "dpkg -i dcrun.deb && systemctl start etcd && systemctl mask dc-etcd");
        assert_ne!(self.hosts.run_as("root", "head4", "dc-setup standby head2").code, 0);
        assert!(self.hosts.run("head2", LEARNERS).contains("https://head4:7703"));
        self.hosts.run("head4", "systemctl unmask dc-etcd");
        self.run_example(REPLACING_SECTION, 1);
        self.hosts.run("head4", "! systemctl is-active dcsched dc-etcd && test ! -e /etc/dc/etcd");
        self.hosts.run("head4", "etcdctl endpoint health");
        self.assert_refuses("head2", "dc-setup remove head4", "head4 is no head");
        self.assert_refuses("head2", "dc-setup remove head2", "is this host");
        // A retired head joins again, by its IP address, and is removed when it is dead.
        let address = self.hosts.net.host(self.hosts.index("head4")).address().to_owned();
        self.hosts.run("head4", &format!("dc-setup standby --address {address}:7700 head3"));
        assert_eq!(self.hosts.run("head2", LEARNERS), "");
        self.hosts.destroy("head4");
        self.hosts.run("head1", &format!("dc-setup remove {address}"));
        let leader = self.wait_for_three_heads();
        assert!(!self.hosts.run(&leader, "dcsched peers").contains("head4"));
        // A new node gets all heads.
        self.hosts.boot("head4");
        let line = self.hosts.run(&leader, "dc-setup head");
        assert!(line.contains(" head1:7700,head2:7700,head3:7700 "), "{line}");
        self.hosts.run("head4", &format!("dpkg -i dcrun.deb && {{ {IN_A_CONTAINER}; }} && {line}"));
        until("the new node", || self.hosts.run("login", "dcinfo -t up").contains("head4").then_some(()));
        self.hosts.run("head4", "systemctl stop dcd");
        until("the node to leave", || {
            (!self.hosts.run("login", "dcinfo -t up").contains("head4")).then_some(())
        });
        self.hosts.power_off("head4");
    }

    fn upgrade(&mut self) {
        self.run_example("UPGRADES", 0);
        assert_eq!(self.wait_for_three_heads(), "head2");
        self.run_example("UPGRADES", 1);
        self.run_example("A FULL ETCD", 0);
        self.wait_for_three_heads();
        self.assert_serves(&["head1", "head2"]);
    }

    fn lose_the_quorum(&mut self) {
        self.hosts.run("head1", "dcctl handover head1");
        ["head2", "head3"].iter().for_each(|head| self.hosts.power_off(head));
        until("the leader to step down", || self.reports_no_quorum().then_some(()));
        self.run_example(NO_QUORUM_SECTION, 0);
        ["head2", "head3"].iter().for_each(|head| self.hosts.boot(head));
        self.wait_for_three_heads();
        self.assert_serves(&["login", "head3"]);

        self.hosts.run("head1", "dcctl handover head1");
        self.hosts.destroy("head2");
        self.hosts.power_off("head3");
        self.assert_refuses("head1", "dc-setup failover --off", "no quorum");
        self.run_example(NO_QUORUM_SECTION, 1);
        self.assert_serves(&["login"]);
        let head3 = self.hosts.index("head3");
        self.hosts.net.isolate(head3);
        self.hosts.boot("head3");
        self.run_example(NO_QUORUM_SECTION, 3);
        self.hosts.net.heal(head3);
        self.boot_bare("head2");
        self.run_example(TURN_ON_SECTION, 0);
        self.wait_for_three_heads();
    }

    fn reports_no_quorum(&self) -> bool {
        self.hosts.run_as("root", "head1", "DC_SCHED=/run/dc/socket dcctl ping").stderr.contains("quorum")
    }

    fn turn_off_and_on(&mut self) {
        self.hosts.run("head1", "dcctl handover head2");
        (0..2).for_each(|_| self.run_example("TURNING IT OFF", 0));
        self.assert_serves(&["login", "head1", "head2"]);
        for head in HEADS {
            self.hosts
                .run(head, "! pgrep -x etcd && ! grep failover /etc/dc/dc.toml && test ! -e /etc/dc/etcd");
        }
        self.assert_refuses("head1", "dc-setup retire", "only head");
        self.run_example(TURN_ON_SECTION, 0);
        self.wait_for_three_heads();
    }

    /// Only a standby is left, and it lacks a job that has run.
    fn lose_the_leader_too(&mut self) {
        self.hosts.run("head1", "dcctl handover head2 && systemctl stop dcsched");
        let submit = |hosts: &SystemdHosts| -> u64 {
            let done = hosts.run_as("bob", "login", "dcbatch -W --parsable --wrap true").assert_status(0);
            done.stdout.trim().parse().unwrap()
        };
        let unknown = submit(&self.hosts);
        ["head2", "head3"].iter().for_each(|head| self.hosts.destroy(head));
        self.run_example(NO_QUORUM_SECTION, 1);
        self.run_example(NO_QUORUM_SECTION, 2);
        assert!(submit(&self.hosts) > unknown);
    }
}

fn ranks(hosts: &SystemdHosts) -> Vec<i32> {
    let is_rank =
        |pid: &i32| std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it == b"sleep\x001d\0");
    hosts
        .net
        .host(hosts.index("n1"))
        .processes_named("sleep")
        .iter()
        .map(|it| it.pid)
        .filter(is_rank)
        .collect()
}

#[test]
#[ignore = "takes minutes: tools/trust 'fail-over page'"]
fn failover_man_page_runs_as_written() {
    let Some(mut cluster) = FailoverPageCluster::from_bare_hosts() else { return };
    cluster.turn_on();
    cluster.assert_secrets_protected();
    cluster.fail_over_and_replace();
    cluster.add_and_remove();
    cluster.upgrade();
    cluster.turn_off_and_on();
    cluster.lose_the_quorum();
    cluster.lose_the_leader_too();
    eprintln!(
        "trust: dc-failover(7) is typed on hosts with systemd: {} commands",
        cluster.page.assert_all_examples_run()
    );
}

#[test]
#[ignore = "boots systemd: tools/trust 'fail-over page'"]
fn one_command_makes_a_workstation() {
    let Some(hosts) = SystemdHosts::start("dc-setup workstation", &HOSTS[..1]) else { return };
    TypedPage::new("dc-failover.7").run_example_on(&hosts, BARE_HOSTS_SECTION, 0, |name| name == "head1");
    hosts.run("head1", IN_A_CONTAINER);
    for _ in 0..2 {
        hosts.run("head1", "dc-setup workstation");
        let done = hosts.run_as("bob", "head1", "dcbatch -W -o who --wrap 'id -un' >&2; dcrun cat who");
        assert_eq!(done.assert_status(0).stdout, "bob\n");
    }
    assert!(hosts.run("head1", "dcctl shares").contains("bob"));
}
