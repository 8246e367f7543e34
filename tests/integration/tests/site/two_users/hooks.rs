//! Hooks that run as root, and use Slurm's commands with their node's key.

use super::site::MultiUserSite;
use dc_integration::cluster::{field, rows};
use dc_integration::until;
use std::fs;

/// The epilog is of the kind that sites have: it kills all that the user runs, unless another job of the user is there.
const INSTALL_HOOKS: &str = r#"
set -eu
umask 022
for name in squeue sinfo scontrol; do ln -s ../../../bin/dcrun /usr/local/libexec/dc/slurm/$name; done
cd /etc/dc
mkdir epilog.d
cat >prolog <<'X'
#!/bin/sh
echo "prolog $(id -un) $SLURM_JOB_ID $SLURM_JOB_USER $SLURM_UID $SLURM_JOB_GID" >>/run/notes
X
cat >epilog.d/clean <<'X'
#!/bin/sh -e
jobs=$(squeue --noheader --format=%A --user=$SLURM_UID --node=localhost)
echo "epilog $(id -un) $SLURM_JOB_ID sees" $jobs >>/run/notes
[ "$jobs" != $SLURM_JOB_ID ] || setpriv --reuid $SLURM_UID sh -c 'kill -9 -1' || :
X
cat >health <<'X'
#!/bin/sh
[ -e /run/check ] && mv /run/check /run/checking || exit 0
sh /run/checking >/run/output 2>&1
mv /run/output /run/checked
X
chmod 755 prolog health epilog.d/clean
printf 'root_hook = /etc/dc/%s\n' prolog health 'epilog.d/*' >>exec.conf
sed -i 's,^ *\[node\],&\nprolog = "prolog"\nepilog = "epilog.d/*"\nhealth = "health"\nhealth_interval = "200ms",' dc.toml
/usr/local/libexec/dc/dc-exec check
"#;

#[test]
fn roots_hooks_clean_up_after_a_user_and_drain_only_their_node() {
    let Some(site) = MultiUserSite::start_four_prepared_hosts("hooks that run as root", "", INSTALL_HOOKS)
    else {
        return;
    };
    let (node, name, other) = (site.net.host(1), site.net.host(1).name(), site.net.host(2).name());
    let wait_for_notes = |count: usize| {
        let notes = || fs::read_to_string(node.outside_path("/run/notes")).ok();
        until("the notes", || notes().filter(|notes| notes.lines().count() >= count))
    };
    let login = site.as_user_on(1, "ann", "sleep").arg("1000").start();
    let script = "until [ -e go ]; do sleep 0.05; done";
    site.as_user("ann", "dcbatch").args(&format!("-w {name} --wrap")).arg(script).run().assert_status(0);
    assert_eq!(wait_for_notes(1), "prolog root 1 ann 4201 4201\n");
    assert_eq!(login.status(), None);
    fs::write(node.outside_path("/home/ann/go"), "").unwrap();
    assert_eq!(wait_for_notes(2), "prolog root 1 ann 4201 4201\nepilog root 1 sees 1\n");
    assert_ne!(login.finish().code, 0);

    let in_health_check = |script: String| {
        fs::write(node.outside_path("/run/next"), script).unwrap();
        fs::rename(node.outside_path("/run/next"), node.outside_path("/run/check")).unwrap();
        let output = until("the check", || fs::read_to_string(node.outside_path("/run/checked")).ok());
        fs::remove_file(node.outside_path("/run/checked")).unwrap();
        output
    };
    let show = format!("sinfo -o '%t %E' -hn {name}");
    let drain = |nodes: &str| format!("scontrol update State=DRAIN NodeName={nodes} Reason='NHC: bad'");
    assert_eq!(in_health_check(format!("{}; {show}", drain(name))), "drain NHC: bad\n");
    assert_eq!(
        in_health_check(format!("scontrol update State=RESUME NodeName={name}; {show}")),
        "idle none\n"
    );
    for script in [drain(other), drain(&format!("{name},{other}")), format!("dcctl forget {name}")] {
        let output = in_health_check(script);
        assert!(output.contains("may not"), "{output}");
    }
    site.wait_for_nodes(3);

    node.sh("chmod o+w /etc/dc/epilog.d").run().assert_status(0);
    site.as_user("ann", "dcbatch").args(&format!("-w {name} --wrap true")).run().assert_status(0);
    let reason = until("the drain", || {
        let drained = site.as_user("ann", "dcinfo").args("-t drained --json").run().stdout;
        rows(&drained, "nodes").first().map(|row| field(row, "reason"))
    });
    assert!(reason.contains("/etc/dc/epilog.d is writable by others"), "{reason}");
}
