//! The same test site under Slurm or dc, with Slurm's commands in `PATH`: the login host n1, three nodes of four cores
//! (n4 has two GPUs), three partitions and one license. Mail is appended to the file `mailbox`.

use crate::hosts::{HostCommand, VirtualNetwork};
use crate::slurm::{SlurmCluster, SlurmProctrack};
use crate::{ClusterSpec, TestCluster, built_path, workspace_root};

const SLURM_CONF: &str = "\
EnforcePartLimits=ALL
GresTypes=gpu
Licenses=matlab:1
MailProg=%d/mail
MaxJobCount=20000
NodeName=n[2-3] CPUs=4 RealMemory=4000 Features=cpu,skylake
NodeName=n4 CPUs=4 RealMemory=4000 Features=gpu,a100 Gres=gpu:2
PartitionName=debug Nodes=n2
PartitionName=gpu Nodes=n4";
const GRES_CONF: &str = "NodeName=n4 Name=gpu File=/dev/null\nNodeName=n4 Name=gpu File=/dev/zero\n";
const DC_TABLES: &str = r#"
[[nodes]]
name = "n[2-3]"
features = ["cpu", "skylake"]

[[nodes]]
name = "n4"
features = ["gpu", "a100"]
resources = "gpu:2"

[[queues]]
name = "all"

[[queues]]
name = "debug"
nodes = "n2"

[[queues]]
name = "gpu"
nodes = "n4"

[[licenses]]
name = "matlab"
count = 1
"#;
/// A mail program, installed in the directory `slurm`, that appends its arguments to `mailbox`.
const MAIL_SCRIPT: &str = "#!/bin/sh\necho \"$*\" >>\"${0%/*}/../mailbox\"\n";

pub enum BatchSite {
    Slurm(Box<SlurmCluster>),
    Dc(Box<TestCluster>),
}

impl BatchSite {
    /// Starts the site under Slurm. Reports a skip and returns `None` if that is impossible.
    #[must_use]
    pub fn start_slurm(what: &str) -> Option<Self> {
        let files = [("gres.conf", GRES_CONF), ("mail", MAIL_SCRIPT)];
        SlurmCluster::start_with(what, SlurmProctrack::Parents, 3, SLURM_CONF, &files)
            .map(|slurm| Self::Slurm(Box::new(slurm)))
    }

    /// Starts the site under dc. Reports a skip and returns `None` if that is impossible.
    #[must_use]
    pub fn start_dc(what: &str) -> Option<Self> {
        let plan = ClusterSpec {
            first_node: 1,
            tables: DC_TABLES.to_owned(),
            ..ClusterSpec::new(4, 4).lease_ms(30_000)
        };
        let site = Self::with_slurm_commands(TestCluster::start(what, plan)?);
        let mail = r#"printf %s "$0" >slurm/mail && chmod +x slurm/mail &&
            sed -i "/^\[scheduler\]/a mail_command = '$PWD/slurm/mail'" dc.toml && dcctl reload"#;
        let _ = site.sh(mail).arg(MAIL_SCRIPT).run().assert_status(0);
        Some(site)
    }

    #[must_use]
    pub fn with_slurm_commands(cluster: TestCluster) -> Self {
        let links = cluster.command(0, workspace_root().join("tools/slurm-links")).arg(built_path("dcrun"));
        let _ = links.arg(cluster.net.shared_dir().join("slurm")).run().assert_status(0);
        Self::Dc(Box::new(cluster))
    }

    #[must_use]
    pub fn net(&self) -> &VirtualNetwork {
        match self {
            Self::Slurm(slurm) => &slurm.net,
            Self::Dc(cluster) => &cluster.net,
        }
    }

    /// Builds a bash command on the login host. It runs in the shared directory, which is also the home directory.
    pub fn sh(&self, script: &str) -> HostCommand<'_> {
        match self {
            Self::Slurm(slurm) => slurm.sh(script),
            Self::Dc(cluster) => {
                let shared = cluster.net.shared_dir();
                let path = format!(
                    "{}/slurm:{}:/usr/bin:/bin",
                    shared.display(),
                    crate::commands::directory().display()
                );
                cluster
                    .command(0, "/bin/bash")
                    .arg("-c")
                    .arg(script)
                    .env("PATH", path)
                    .env("SOURCE", workspace_root())
            }
        }
    }
}
