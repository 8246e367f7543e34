//! Selects the key that `keygen` and `join` use: this node's, this user's, or this host's as a submit host that vouches
//! for its users.

use super::CliError;
use super::node::{NodeArgs, host_name};
use dc_config::{ServiceEndpoint, SiteConfig};
use dc_net::{PeerName, PeerRole};
use dc_sys::files::escaped;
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
pub struct JoiningMember {
    pub role: PeerRole,
    pub name: PeerName,
    pub key: PathBuf,
    pub peers: PathBuf,
    /// The schedulers' addresses in dc.toml.
    pub schedulers: Vec<ServiceEndpoint>,
}

impl MemberArgs {
    /// Determines who joins the cluster (node, user or submit host) and where its key files are. If run as root, the
    /// process continues as the user who owns those files.
    pub fn resolve_member(&self) -> Result<JoiningMember, CliError> {
        let config = self.node.load_site_config()?;
        let member = match (self.client, self.submit) {
            (true, _) => self.client_member(config)?,
            (_, true) => JoiningMember {
                role: PeerRole::Submit,
                name: self.node.node_name()?,
                schedulers: config.scheduler.addresses,
                key: config.submit.key,
                peers: config.submit.peers,
            },
            _ => {
                let node = config.node_settings(&self.node.node_name()?, &host_name())?;
                let schedulers = node.schedulers;
                JoiningMember {
                    role: PeerRole::Node,
                    name: node.name,
                    key: node.key,
                    peers: node.peers,
                    schedulers,
                }
            }
        };
        dc_net::switch_to_owner_of(&member.key)?;
        Ok(member)
    }

    fn client_member(&self, config: SiteConfig) -> Result<JoiningMember, CliError> {
        let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten();
        let user = user.map_or_else(String::new, |user| user.name);
        let name = PeerName::parse(self.node.name.as_deref().unwrap_or(&user))
            .map_err(|error| CliError::message(format!("{} is {error}; give --name NAME", escaped(&user))))?;
        let client = config.client;
        Ok(JoiningMember {
            role: PeerRole::Client,
            name,
            key: client.key,
            peers: client.peers,
            schedulers: client.schedulers,
        })
    }
}

impl JoiningMember {
    /// The `dcsched trust` command line that makes the scheduler trust `key`, to be run on the scheduler's host.
    pub fn trust_command(&self, key: dc_net::KeyFingerprint) -> String {
        let owner =
            if self.role == PeerRole::Client { format!(" --owner {}", self.name) } else { String::new() };
        format!("dcsched trust{owner} {} {} {key}", self.role, self.name)
    }
}
