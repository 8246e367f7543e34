//! Checks that the client library does not depend on the node's code.

use std::collections::BTreeSet;

/// Returns a package's direct dependencies according to Cargo.lock, including those of its tests.
fn direct_dependencies<'a>(lock: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let head = format!("name = \"{name}\"\n");
    let packages = lock.split("[[package]]\n").filter(move |package| package.starts_with(&head));
    packages.flat_map(str::lines).filter_map(|line| line.strip_prefix(" \"")?.split(['"', ' ']).next())
}

#[test]
fn client_links_neither_node_daemon_nor_hwloc() {
    let lock = include_str!("../../../Cargo.lock");
    let (mut all, mut open) = (BTreeSet::new(), vec!["dc-client"]);
    while let Some(name) = open.pop() {
        open.extend(direct_dependencies(lock, name).filter(|needed| all.insert(*needed)));
    }
    assert!(all.contains("rustls"), "indirect dependencies are followed: {all:?}");
    for name in ["dcd", "dc-host", "hwloc2", "dcsched"] {
        assert!(!all.contains(name), "{name} is among {all:?}");
    }
}
