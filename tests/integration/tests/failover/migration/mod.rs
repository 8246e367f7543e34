//! dc-migrate(7), typed on hosts with systemd that run a real Slurm with slurmdbd, GPUs and an epilog.

use crate::manual_page::IN_A_CONTAINER;
use crate::manual_page::booted::SystemdHosts;
use crate::manual_page::page::TypedPage;
use dc_integration::installation::man_page_blocks;
use dc_integration::until;
use std::fs;
use std::path::Path;

const PAGE: &str = "dc-migrate.7";
const HOSTS: &[&str] = &["head", "n1", "n2"];
const COMPARE_SECTION: &str = "A JOB TO COMPARE";

const SHOW_JOB: &str = r#"echo $SLURM_JOB_ACCOUNT $SLURM_JOB_PARTITION $SLURM_JOB_NODELIST $SLURM_JOB_CPUS_PER_NODE \
    $SLURM_MEM_PER_CPU $(nproc) $(squeue -h -j $SLURM_JOB_ID -o %l); srun hostname | sort"#;
/// Users, the options of their jobs, and whether these are accepted.
const SUBMISSIONS: [(&str, &str, bool); 8] = [
    ("ann", "", true),
    ("bob", "-N 2 -t 5", true),
    ("ann", "-A ice -p whole -n 1", true),
    ("bob", "-p gpu", false),
    ("bob", "-A sea", false),
    ("bob", "--qos debug", false),
    ("ann", "--qos debug -t 40", false),
    ("ann", "-A ice --qos debug", false),
];

fn wait_for_idle_nodes(hosts: &SystemdHosts) {
    let line =
        ". /etc/profile; until [ $(sinfo -h -N -p main -o %T | grep -cx idle) = 2 ]; do sleep 0.2; done";
    hosts.run("head", line);
}

/// Runs the submissions, and returns the jobs' output.
fn job_outputs(hosts: &SystemdHosts) -> Vec<String> {
    let run = |(user, options, is_accepted): &(&str, &str, bool)| {
        // A job would pass over a node on which the epilog of the job before it still runs.
        wait_for_idle_nodes(hosts);
        let line = format!(
            ". /etc/profile; sbatch -Q --wait -o out {options} --wrap '{SHOW_JOB}' >/dev/null && cat out"
        );
        let done = hosts.run_as(user, "head", &line);
        assert_eq!(done.code == 0, *is_accepted, "{user} {options}: {done:?}");
        done.stdout
    };
    SUBMISSIONS.iter().map(run).collect()
}

/// Waits for the epilogs of the page's job and of the submissions, and empties their logs.
fn take_epilog_logs(hosts: &SystemdHosts) {
    for (node, lines) in
        [("n1", "root ann n1\nroot ann n1\nroot bob n1\n"), ("n2", "root ann n2\nroot bob n2\n")]
    {
        let logged = until("the epilogs", || {
            Some(hosts.run(node, "sort /var/log/epilog || :"))
                .filter(|it| it.lines().count() >= lines.lines().count())
        });
        assert_eq!(logged, lines);
        hosts.run(node, "rm /var/log/epilog");
    }
}

#[test]
#[ignore = "takes minutes: tools/trust 'migration page'"]
fn migration_man_page_runs_as_written() {
    let needed = ["/usr/sbin/slurmctld", "/usr/sbin/slurmdbd", "/usr/sbin/mariadbd"];
    if let Some(missing) = needed.iter().find(|program| !Path::new(program).exists()) {
        return dc_test_support::skip!("dc-migrate(7): needs {missing}");
    }
    let Some(hosts) = SystemdHosts::start("dc-migrate(7)", HOSTS) else { return };
    let shared = hosts.net.shared_dir();
    fs::write(shared.join("slurm-site"), include_str!("slurm-site")).unwrap();
    HOSTS.iter().for_each(|name| drop(hosts.run(name, "sh /srv/slurm-site")));
    wait_for_idle_nodes(&hosts);
    fs::write(shared.join("job.sh"), &man_page_blocks(PAGE, Some(COMPARE_SECTION))[0].text).unwrap();
    hosts.run("head", "install /srv/job.sh /home/ann");

    let mut page = TypedPage::new(PAGE);
    page.run_example(&hosts, COMPARE_SECTION, 1);
    let expected = hosts.run("head", "cat /home/ann/slurm.txt");
    assert!(
        expected.starts_with("sea debug gpu\n") && expected.ends_with("30:00\nGPU 0 of n2\n"),
        "{expected}"
    );
    page.run_example(&hosts, "DESCRIPTION", 0);
    let under_slurm = job_outputs(&hosts);
    take_epilog_logs(&hosts);

    HOSTS.iter().for_each(|name| drop(hosts.run(name, IN_A_CONTAINER)));
    (0..3).for_each(|example| page.run_example(&hosts, "SWITCHING", example));
    assert_eq!(job_outputs(&hosts), under_slurm);
    take_epilog_logs(&hosts);
    eprintln!(
        "trust: dc-migrate(7) is typed on hosts with Slurm: {} commands",
        page.assert_all_examples_run()
    );
}
