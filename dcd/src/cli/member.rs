//! Selects the key that `keygen` and `join` use: this node's, this user's, or this host's as a submit host that vouches
//! for its users.

use super::Failed;
use super::node::{NodeArgs, host};
use dc_config::{Config, Place};
use dc_net::{Name, Role};
use dc_sys::files::shown;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct MemberArgs {
    #[command(flatten)]
    pub node: NodeArgs,
    /// For this user's commands on a host without the scheduler, not for a node
    #[arg(long)]
    client: bool,
    /// For dcsched vouch, which vouches for the users of this host, not for a node
    #[arg(long, conflicts_with = "client")]
    submit: bool,
}

/// The node, user or submit host that is about to join the cluster.
#[derive(Debug)]
pub struct Member {
    pub role: Role,
    pub name: Name,
    pub key: PathBuf,
    pub peers: PathBuf,
    /// The schedulers' addresses in dc.toml.
    pub schedulers: Vec<Place>,
}

impl MemberArgs {
    /// Determines the member. Root continues as the user who owns the key files.
    pub fn member(&self) -> Result<Member, Failed> {
        let config = self.node.load()?;
        let member = match (self.client, self.submit) {
            (true, _) => self.client(config)?,
            (_, true) => Member {
                role: Role::Submit,
                name: self.node.name_of_node()?,
                schedulers: config.scheduler.addresses,
                key: config.submit.key,
                peers: config.submit.peers,
            },
            _ => {
                let node = config.node(&self.node.name_of_node()?, &host())?;
                let schedulers = node.schedulers;
                Member { role: Role::Node, name: node.name, key: node.key, peers: node.peers, schedulers }
            }
        };
        dc_net::become_owner(&member.key)?;
        Ok(member)
    }

    fn client(&self, config: Config) -> Result<Member, Failed> {
        let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten();
        let user = user.map_or_else(String::new, |user| user.name);
        let name = Name::parse(self.node.name.as_deref().unwrap_or(&user))
            .map_err(|error| Failed::own(format!("{} is {error}; give --name NAME", shown(&user))))?;
        let client = config.client;
        Ok(Member {
            role: Role::Client,
            name,
            key: client.key,
            peers: client.peers,
            schedulers: client.schedulers,
        })
    }
}

impl Member {
    /// The command that makes the scheduler trust this key, to be run on the scheduler's host.
    pub fn trusted_by(&self, key: dc_net::Fingerprint) -> String {
        let owner = if self.role == Role::Client { format!(" --owner {}", self.name) } else { String::new() };
        format!("dcsched trust{owner} {} {} {key}", self.role, self.name)
    }
}
