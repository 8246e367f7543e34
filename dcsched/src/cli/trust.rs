//! `dcsched trust`, `untrust` and `peers`: edit and list the trusted keys.

use super::failover::change_keys_via_leader;
use super::state_paths::{StatePathArgs, StatePaths};
use super::{CliError, print_notice};
use dc_config::SocketUsers;
use dc_model::exit;
use dc_net::{
    ClusterLocator, KeyFingerprint, KeyPair, PeerName, PeerRole, PeersFile, TrustedPeer, UnixSeconds,
};
use nix::unistd::User;
use std::io::Write;

/// Raw arguments of `trust`.
#[derive(clap::Args, Debug)]
pub struct TrustArgs {
    #[command(flatten)]
    place: StatePathArgs,
    /// When the key expires, such as 2027-01-31T12:00:00Z
    #[arg(long, value_name = "TIME")]
    not_after: Option<String>,
    /// The user that the client acts as, or the only user whose jobs the node may run
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// What the key is for: scheduler, node, client or submit
    #[arg(value_name = "ROLE")]
    role: String,
    /// Its name; for a node, the name that its dcd uses
    #[arg(value_name = "NAME")]
    name: String,
    /// The key's fingerprint, as dcd keygen prints it
    #[arg(value_name = "FINGERPRINT")]
    fingerprint: String,
}

/// Raw arguments of `untrust`.
#[derive(clap::Args, Debug)]
pub struct UntrustArgs {
    #[command(flatten)]
    place: StatePathArgs,
    /// A fingerprint, or a role and a name
    #[arg(value_name = "WHO", num_args = 1..=2, required = true)]
    who: Vec<String>,
}

/// Raw arguments of `peers`.
#[derive(clap::Args, Debug)]
pub struct PeersArgs {
    #[command(flatten)]
    place: StatePathArgs,
    /// Print one JSON object a line
    #[arg(long)]
    json: bool,
}

/// Writes a key into the peers file.
pub fn trust_key(args: &TrustArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let place = args.place.resolve_as_owner()?;
    let at = |text: &String| {
        UnixSeconds::parse(text)
            .ok_or_else(|| invalid_argument(text, "not a time such as 2027-01-31T12:00:00Z"))
    };
    let peer = TrustedPeer {
        role: parse_peer_role(&args.role)?,
        name: parse_peer_name(&args.name)?,
        fingerprint: parse_fingerprint(&args.fingerprint)?,
        not_after: args.not_after.as_ref().map(at).transpose()?,
        owner: args.owner.as_deref().map(parse_peer_name).transpose()?,
    };
    check_key_owner(&place, peer.role, peer.owner.as_ref())?;
    let line = peer.to_string();
    let role = peer.role;
    let name = peer.name.clone();
    let mut peers = PeersFile::open(&place.peers)?;
    change_keys_via_leader(&place, || Ok(peers.try_add(peer)?))?;
    writeln!(out, "trusted: {line}")?;
    out.flush()?;
    let flag = match role {
        PeerRole::Scheduler => return Ok(exit::OK),
        PeerRole::Node => "",
        PeerRole::Client => " --client",
        PeerRole::Submit => " --submit",
    };
    if let Ok(key) = KeyPair::read(&place.key) {
        let word = ClusterLocator { cluster: peers.peers().cluster(), scheduler: key.fingerprint() };
        print_notice(&format!("next, on the host of {role} {name}: dcd join{flag} {word}"));
    }
    Ok(exit::OK)
}

/// Fails if a key or token with this role and owner could never be used.
pub fn check_key_owner(place: &StatePaths, role: PeerRole, owner: Option<&PeerName>) -> Result<(), CliError> {
    let Some(says) = place.access else { return Ok(()) };
    let everyone = says.users == SocketUsers::Everyone;
    let why = match (role, owner) {
        (PeerRole::Node, Some(_)) if everyone => {
            "a node serves all users of this cluster (users = \"everyone\"): leave --owner out".to_owned()
        }
        (PeerRole::Client, None) if everyone => {
            "a client's key stands for a user of this cluster (users = \"everyone\"): give --owner USER"
                .to_owned()
        }
        (PeerRole::Client, Some(owner)) if everyone && !is_known_user(owner) => {
            format!("--owner {owner}: this host knows no such user, and the scheduler would refuse the key")
        }
        (PeerRole::Submit, Some(_)) => {
            "a submit host vouches for all its users: leave --owner out".to_owned()
        }
        (PeerRole::Submit, None) if !everyone => {
            "a submit host vouches for many users, and this cluster is one user's (users = \"own\")"
                .to_owned()
        }
        _ => return Ok(()),
    };
    Err(CliError::message(why))
}

/// Whether the host knows this user; assumed so if its list of users cannot be read.
fn is_known_user(name: &PeerName) -> bool {
    !matches!(User::from_name(name.as_str()), Ok(None))
}

/// Removes a key from the peers file.
pub fn untrust_key(args: &UntrustArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let place = args.place.resolve_as_owner()?;
    let mut file = PeersFile::open(&place.peers)?;
    let key = match &args.who[..] {
        [key] => parse_fingerprint(key)?,
        [role_text, name_text, ..] => {
            let role = parse_peer_role(role_text)?;
            let name = parse_peer_name(name_text)?;
            let peers = file.peers();
            let peer = peers.find_by_name(role, &name);
            peer.map(|peer| peer.fingerprint).ok_or_else(|| {
                CliError::message(format!("no {role} {name} is trusted: dcsched peers lists all"))
            })?
        }
        [] => return Err(CliError::message("name a fingerprint, or a role and a name".to_owned())),
    };
    let peer = change_keys_via_leader(&place, || Ok(file.try_remove(key)?))?;
    writeln!(out, "no longer trusted: {peer}")?;
    if peer.role == PeerRole::Scheduler {
        print_notice("this was a scheduler's key: nodes and clients will refuse it from now on");
    }
    Ok(exit::OK)
}

/// Prints the trusted keys, sorted by role and name.
pub fn print_peers(args: &PeersArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let place = args.place.resolve_as_owner()?;
    let peers = PeersFile::open(&place.peers)?.peers();
    let mut rows: Vec<&TrustedPeer> = peers.iter().collect();
    rows.sort_by(|a, b| (a.role, &a.name).cmp(&(b.role, &b.name)));
    if args.json {
        for peer in rows {
            let text = |text: Option<String>| match text {
                Some(text) => format!("\"{text}\""),
                None => "null".to_owned(),
            };
            // Names, times and fingerprints have no letter that JSON escapes.
            writeln!(
                out,
                "{{\"role\":\"{}\",\"name\":\"{}\",\"fingerprint\":\"{}\",\"not_after\":{},\"owner\":{}}}",
                peer.role,
                peer.name,
                peer.fingerprint,
                text(peer.not_after.map(|at| at.to_string())),
                text(peer.owner.as_ref().map(ToString::to_string)),
            )?;
        }
        return Ok(exit::OK);
    }
    let now = UnixSeconds::now();
    let width = rows.iter().map(|peer| peer.name.as_str().len()).max().unwrap_or(0).max("NAME".len());
    writeln!(out, "{:<9}  {:<width$}  {:<67}  {:<20}  OWNER", "ROLE", "NAME", "FINGERPRINT", "NOT AFTER")?;
    for peer in rows {
        let end = match peer.not_after {
            Some(end) => end.to_string(),
            None => "-".to_owned(),
        };
        let owner = match &peer.owner {
            Some(owner) => owner.as_str(),
            None => "-",
        };
        let expired = match peer.not_after {
            Some(end) if now >= end => "  expired",
            _ => "",
        };
        writeln!(
            out,
            "{:<9}  {:<width$}  {:<67}  {end:<20}  {owner}{expired}",
            peer.role.as_str(),
            peer.name.as_str(),
            peer.fingerprint.to_string()
        )?;
    }
    Ok(exit::OK)
}

fn invalid_argument(text: &str, why: impl std::fmt::Display) -> CliError {
    CliError::message(format!("{} is {why}", dc_sys::files::escaped(text)))
}

pub fn parse_peer_role(text: &str) -> Result<PeerRole, CliError> {
    PeerRole::parse(text)
        .ok_or_else(|| invalid_argument(text, "not a role: scheduler, node, client or submit"))
}

pub fn parse_peer_name(text: &str) -> Result<PeerName, CliError> {
    PeerName::parse(text).map_err(|error| invalid_argument(text, error))
}

fn parse_fingerprint(text: &str) -> Result<KeyFingerprint, CliError> {
    KeyFingerprint::parse(text).map_err(|error| invalid_argument(text, error))
}
