//! Enrols hosts in the cluster with tokens, exactly as the manual pages describe.

use super::TestCluster;

/// Enrols each host as a node, and its root user as a client. dcsched must be running.
pub(super) fn join(cluster: &TestCluster) {
    for host in cluster.net.hosts().iter().enumerate() {
        let (index, name) = (host.0, host.1.name());
        if index >= cluster.spec.first_node {
            join_with_token(cluster, index, "token", "join");
        }
        // Root needs a key on each host, and each key a name of its own.
        let owner = if cluster.spec.scheduler.contains("everyone") { " --owner root" } else { "" };
        join_with_token(
            cluster,
            index,
            &format!("token --role client{owner}"),
            &format!("join --client --name root.{name}"),
        );
    }
}

fn join_with_token(cluster: &TestCluster, index: usize, token: &str, join: &str) {
    let token = cluster.command(cluster.spec.heads[0], "dcsched").args(token).run().assert_status(0).stdout;
    let _ = cluster.command(index, "dcd").args(join).arg(token.trim()).run().assert_status(0);
}
