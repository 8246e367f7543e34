//! dc-etcd, which dc-setup and dc-etcd.service run, with stand-ins for the versions of etcd.

use dc_integration::{Ask, Scratch, root};

/// dc-etcd with an etcd that prints its settings for peers' certificates.
fn dc_etcd(place: &Scratch, server: &str, client: &str) -> Ask {
    place.script(
        "etcd",
        &format!("[ $# = 0 ] || exec echo 'etcd Version: {server}\nGo Version: go1.9'\nenv | grep _SAN_"),
    );
    place.script(
        "etcdctl",
        &format!("[ $ETCDCTL_API = 3 ] && echo 'etcdctl version: {client}\nAPI version: 3.9'"),
    );
    let path = format!("{}:/usr/bin:/bin", place.path("").display());
    place.ask(root().join("contrib/systemd/dc-etcd")).env("PATH", path)
}

#[test]
fn an_old_etcd_is_named() {
    let place = Scratch::new();
    let check = |server, client| dc_etcd(&place, server, client).arg("--check").run();
    check("3.4.0", "3.10.1").ends_with(0);
    check("3.3.25", "3.4.0").ends_with(125).says_in_a_line(&["etcd is version 3.3", "needs 3.4"]);
    check("3.5.1", "3.3.25").ends_with(125).says_in_a_line(&["etcdctl is version 3.3"]);
    check("unknown", "3.4.0").ends_with(125).says_in_a_line(&["tells no version"]);
    dc_etcd(&place, "2.9.0", "").run().ends_with(125).says_in_a_line(&["needs 3.4"]);
}

#[test]
fn each_etcd_gets_the_one_variable_that_it_knows() {
    const OLD: &str = "ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION";
    const NEW: &str = "ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION";
    let place = Scratch::new();
    for (version, known) in
        [("3.4.23", OLD), ("3.5.21", OLD), ("3.6.0", NEW), ("3.7.0-rc.0", NEW), ("4.0.0", NEW)]
    {
        assert_eq!(dc_etcd(&place, version, "").run().ends_with(0).out(), format!("{known}=true\n"));
        for of_site in [OLD, NEW] {
            let started = dc_etcd(&place, version, "").env(of_site, "false").run();
            assert_eq!(started.ends_with(0).out(), format!("{known}=false\n"));
        }
    }
}
