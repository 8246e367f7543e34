//! The same test site under Slurm or dc, with Slurm's commands in `PATH`: the login host n1, three nodes of four cores
//! (n4 has two GPUs), three partitions and one license. Mail is appended to the file `mailbox`.

use crate::hosts::{Net, Order};
use crate::slurm::{By, Slurm};
use crate::{Cluster, Plan, built, root};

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
const MAIL: &str = "#!/bin/sh\necho \"$*\" >>\"${0%/*}/../mailbox\"\n";

pub enum Site {
    Slurm(Box<Slurm>),
    Dc(Box<Cluster>),
}

impl Site {
    /// Starts the site under Slurm. Reports a skip and returns `None` if that is impossible.
    #[must_use]
    pub fn slurm(what: &str) -> Option<Self> {
        let files = [("gres.conf", GRES_CONF), ("mail", MAIL)];
        Slurm::start_with(what, By::Parents, 3, SLURM_CONF, &files).map(|slurm| Self::Slurm(Box::new(slurm)))
    }

    /// Starts the site under dc. Reports a skip and returns `None` if that is impossible.
    #[must_use]
    pub fn dc(what: &str) -> Option<Self> {
        let plan = Plan { first_node: 1, tables: DC_TABLES.to_owned(), ..Plan::new(4, 4).lease_ms(30_000) };
        let cluster = Cluster::start(what, plan)?;
        let links = cluster.ask(0, root().join("tools/slurm-links")).arg(built("dcrun"));
        let _ = links.arg(cluster.net.shared().join("slurm")).run().ends_with(0);
        let site = Self::Dc(Box::new(cluster));
        let mail = r#"printf %s "$0" >slurm/mail && chmod +x slurm/mail &&
            sed -i "/^\[scheduler\]/a mail_command = '$PWD/slurm/mail'" dc.toml && dcctl reload"#;
        let _ = site.sh(mail).arg(MAIL).run().ends_with(0);
        Some(site)
    }

    #[must_use]
    pub fn net(&self) -> &Net {
        match self {
            Self::Slurm(slurm) => &slurm.net,
            Self::Dc(cluster) => &cluster.net,
        }
    }

    /// Builds a bash command on the login host. It runs in the shared directory, which is also the home directory.
    pub fn sh(&self, script: &str) -> Order<'_> {
        match self {
            Self::Slurm(slurm) => slurm.sh(script),
            Self::Dc(cluster) => {
                let shared = cluster.net.shared();
                let path = format!(
                    "{}/slurm:{}:/usr/bin:/bin",
                    shared.display(),
                    crate::commands::directory().display()
                );
                cluster.ask(0, "/bin/bash").arg("-c").arg(script).env("PATH", path).env("SOURCE", root())
            }
        }
    }
}
