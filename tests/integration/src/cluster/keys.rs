//! Enrols hosts in the cluster with tokens, exactly as the manual pages describe.

use super::Cluster;

/// Enrols each host as a node, and its root user as a client. dcsched must be running.
pub(super) fn join(cluster: &Cluster) {
    for host in cluster.net.hosts().iter().enumerate() {
        let (index, name) = (host.0, host.1.name());
        if index >= cluster.plan.first_node {
            join_one(cluster, index, "token", "join");
        }
        // Root needs a key on each host, and each key a name of its own.
        let owner = if cluster.plan.scheduler.contains("everyone") { " --owner root" } else { "" };
        join_one(
            cluster,
            index,
            &format!("token --role client{owner}"),
            &format!("join --client --name root.{name}"),
        );
    }
}

fn join_one(cluster: &Cluster, index: usize, token: &str, join: &str) {
    let token = cluster.ask(cluster.plan.heads[0], "dcsched").words(token).run().ends_with(0).out;
    let _ = cluster.ask(index, "dcd").words(join).arg(token.trim()).run().ends_with(0);
}
