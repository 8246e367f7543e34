//! dc-etcd, which dc-setup and dc-etcd.service run, with stand-ins for the versions of etcd.

use dc_integration::{TestCommand, TestDir, workspace_root};

/// dc-etcd with an etcd that prints its settings for peers' certificates.
fn dc_etcd(test_dir: &TestDir, server: &str, client: &str) -> TestCommand {
    test_dir.write_script(
        "etcd",
        &format!("[ $# = 0 ] || exec echo 'etcd Version: {server}\nGo Version: go1.9'\nenv | grep _SAN_"),
    );
    test_dir.write_script(
        "etcdctl",
        &format!("[ $ETCDCTL_API = 3 ] && echo 'etcdctl version: {client}\nAPI version: 3.9'"),
    );
    let path = format!("{}:/usr/bin:/bin", test_dir.path("").display());
    test_dir.command(workspace_root().join("contrib/systemd/dc-etcd")).env("PATH", path)
}

#[test]
fn too_old_etcd_version_is_reported() {
    let test_dir = TestDir::new();
    let check = |server, client| dc_etcd(&test_dir, server, client).arg("--check").run();
    check("3.4.0", "3.10.1").assert_status(0);
    check("3.3.25", "3.4.0").assert_status(125).assert_stderr_line(&["etcd is version 3.3", "needs 3.4"]);
    check("3.5.1", "3.3.25").assert_status(125).assert_stderr_line(&["etcdctl is version 3.3"]);
    check("unknown", "3.4.0").assert_status(125).assert_stderr_line(&["tells no version"]);
    dc_etcd(&test_dir, "2.9.0", "").run().assert_status(125).assert_stderr_line(&["needs 3.4"]);
}

#[test]
fn each_etcd_version_gets_its_own_san_variable() {
    const OLD: &str = "ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION";
    const NEW: &str = "ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION";
    let test_dir = TestDir::new();
    for (version, known) in
        [("3.4.23", OLD), ("3.5.21", OLD), ("3.6.0", NEW), ("3.7.0-rc.0", NEW), ("4.0.0", NEW)]
    {
        assert_eq!(
            dc_etcd(&test_dir, version, "").run().assert_status(0).stdout_text(),
            format!("{known}=true\n")
        );
        for of_site in [OLD, NEW] {
            let started = dc_etcd(&test_dir, version, "").env(of_site, "false").run();
            assert_eq!(started.assert_status(0).stdout_text(), format!("{known}=false\n"));
        }
    }
}
