//! Containers of users other than dcd's, whose jobs run under `no_new_privs`.

use super::site::MultiUserSite;
use super::two_nodes::{join_two_nodes, start_dcd};
use dc_integration::{mpi_fixture, workspace_root};
use dc_test_support::skip::lacks_programs;

/// Installs dc-setup, and an Apptainer that only runs its setuid program: id(1), which must then print root's ID.
const INSTALL_SETUID_APPTAINER: &str = r#"set -eu
umask 022
install "$1" /usr/local/bin
install -D -m 4755 /usr/bin/id /usr/local/libexec/apptainer/bin/starter-suid
cat >/usr/local/bin/apptainer <<'X'
#!/bin/sh
[ "$(/usr/local/libexec/apptainer/bin/starter-suid -u)" = 0 ] || { echo 'FATAL: no rights' >&2; exit 255; }
until [ "$1" = /etc ]; do shift; done
shift
exec "$@"
X
chmod 755 /usr/local/bin/apptainer
"#;

#[test]
fn a_setuid_apptainer_is_explained_until_dc_setup_allows_it() {
    let Some(site) = MultiUserSite::start("a setuid Apptainer") else { return };
    let setup = workspace_root().join("contrib/systemd/dc-setup");
    let _ = site.host().sh(INSTALL_SETUID_APPTAINER).arg("install").arg(setup).run().assert_status(0);
    let lines = [
        "dcrun -q --container /etc true",
        "dcrun apptainer exec /etc true",
        "dcbatch --wait -o out --wrap 'apptainer exec /etc true' || { cat out >&2; false; }",
    ];
    let run = |line: &str| site.as_user("ann", "sh").arg("-c").arg(line).run();
    for line in lines {
        let ended = run(line);
        let advice =
            "starter-suid is setuid, which has no effect under no_new_privs: root can allow it with dc-setup";
        assert!(ended.code != 0 && ended.stderr.contains(advice), "{line}: {}", ended.stderr);
    }
    let _ = site.as_user("root", "dc-setup").arg("allow-setuid").run().assert_status(0);
    lines.into_iter().for_each(|line| _ = run(line).assert_status(0));
    let _ = site.as_user("root", "dc-setup").args("allow-setuid --off").run().assert_status(0);
    assert_ne!(run(lines[0]).code, 0);
    site.assert_clean_shutdown();
}

#[test]
#[ignore = "sets up a site of its own; a part of tools/trust"]
fn a_user_saves_checkpoints_in_charliecloud() {
    let Some(site) = MultiUserSite::start("a user's container").filter(|_| !lacks_programs(&["ch-run"]))
    else {
        return;
    };
    let make_image = workspace_root().join("tests/integration/fixtures/make_image.sh");
    let _ = site.host().command(make_image).arg("/home/image").run().assert_status(0);
    let script =
        "dcspool restore || { echo $(id -u) $(cat /etc/image) | dcspool save --step 1; kill -9 $$; }";
    let command =
        site.as_user("ann", "env").args("DC_CONTAINER_RUNTIME=ch-run dcrun --container /home/image sh -c");
    assert_eq!(command.arg(script).run().assert_status(0).stdout, "4201 inside\n");
    let line = "DC_CONTAINER_RUNTIME=ch-run dcbatch -W -o out --container /home/image \
        --wrap 'dcrun -q cat /etc/image' >&2; cat out";
    assert_eq!(site.as_user("ann", "sh").arg("-c").arg(line).run().stdout, "inside\n");
    site.assert_clean_shutdown();
}

#[test]
#[ignore = "an image of Open MPI takes seconds to make; a part of tools/trust"]
fn open_mpi_starts_for_a_user_who_is_root_in_the_container() {
    let Some(site) = MultiUserSite::start("root in a container") else { return };
    let make_image = workspace_root().join("tests/integration/fixtures/make_image.sh");
    let kernel = mpi_fixture("mpi_ring", "mpicc.openmpi").unwrap();
    let _ = site.host().command(make_image).arg("/home/image").arg(kernel).run().assert_status(0);
    let line = "-n 2 --oversubscribe --container /home/image --container-remap-root mpi_ring-mpicc.openmpi";
    let output = site.as_user("ann", "dcrun").args(line).run().assert_status(0).stdout;
    assert!(output.contains("total 331498 of 2"), "{output}");
    site.assert_clean_shutdown();
}

#[test]
fn script_in_a_container_runs_steps_on_a_node_where_its_user_has_no_key() {
    let Some(site) = join_two_nodes("steps from a container").filter(|_| !lacks_programs(&["ch-run"])) else {
        return;
    };
    let _dcds = [start_dcd(&site, 0), start_dcd(&site, 1)];
    let make_image = workspace_root().join("tests/integration/fixtures/make_image.sh");
    let _ = site.net.host(1).command(make_image).arg("/home/image").run().assert_status(0);
    site.wait_for_nodes(2);
    let line = "DC_CONTAINER_RUNTIME=ch-run sbatch -W -w n2 -o out --container /home/image --wrap";
    let ended = site.as_user("ann", "env").args(line).arg("srun cat /etc/image").run();
    let out = std::fs::read_to_string(site.net.host(1).outside_path("/home/ann/out")).unwrap();
    assert_eq!((ended.code, &*out), (0, "inside\n"));
}
