//! The services of a gang that span its nodes: published names, spawns, addresses on demand. All nodes keep the same
//! state by applying the same rounds: in each, every node sends a [`ServiceRoundContribution`] and receives those of
//! all. No I/O; `native::requests` runs the rounds and carries out their effects.

use crate::pmix::protocol::{Member, MpiServiceReply, MpiServiceRequest, MpiSpawnRequest, MpiWireFormat};
use dc_model::layouts;
use std::collections::BTreeMap;

/// Maximum total size of the names and values that a job publishes with MPI_Publish_name, in bytes.
const PUBLISHED_NAMES_BYTES_MAX: usize = 64 << 20;
/// Maximum number of processes that one MPI_Comm_spawn may start, even with --oversubscribe.
pub const SPAWNED_PROCESSES_MAX: u64 = 4096;

/// Identifies an MPI service request (name, spawn or address) across all nodes of a gang.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MpiRequestId {
    pub node: u32,
    pub number: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MpiServicePost {
    Request {
        number: u32,
        request: MpiServiceRequest,
    },
    /// This node has started its processes of a world. `error` is empty after a success.
    Started {
        world: u32,
        error: String,
    },
    Addresses {
        of: Member,
        reply: MpiServiceReply,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceRoundContribution {
    pub node: u32,
    /// The job's cores on the node beyond one for each rank; `free` counts those without a spawned process.
    pub spare: u32,
    pub free: u32,
    pub posts: Vec<MpiServicePost>,
}

layouts! { MpiWireFormat;
    enum MpiServicePost: u8, "post" {
        1 => Request { number, request }, 2 => Started { world, error }, 3 => Addresses { of, reply },
    }
    struct ServiceRoundContribution { node, spare, free, posts }
}

/// A result of a service round. All nodes compute the same effects, and each acts on those that concern it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MpiServiceEffect {
    Reply(MpiRequestId, MpiServiceReply),
    /// Start a world, each rank on its node. Every node answers with [`MpiServicePost::Started`].
    Start {
        world: u32,
        nodes: Vec<u32>,
        spawn: MpiSpawnRequest,
    },
    /// A spawn lacks cores. It fits once other processes have ended, if it needs at most `spare`.
    NotEnoughCores {
        ticket: MpiRequestId,
        requested: u64,
        spare: u64,
        free: u64,
    },
    /// A process of the world could not be started: kill the others.
    Failed {
        ticket: MpiRequestId,
        world: u32,
        error: String,
    },
    /// Fetch a process's addresses; its node answers with [`MpiServicePost::Addresses`].
    Fetch(Member),
}

#[derive(Debug)]
struct StartingWorld {
    ticket: MpiRequestId,
    nodes_missing: usize,
    error: String,
}

#[derive(Default, Debug)]
pub struct GangServices {
    may_oversubscribe: bool,
    /// The published names, each with its value and whether a lookup removes it.
    names: BTreeMap<Vec<u8>, (Vec<u8>, bool)>,
    names_bytes: usize,
    lookups: Vec<(Vec<u8>, MpiRequestId)>,
    fetches: BTreeMap<Member, Vec<MpiRequestId>>,
    starting: BTreeMap<u32, StartingWorld>,
    last_world: u32,
}

impl GangServices {
    #[must_use]
    pub fn new(may_oversubscribe: bool) -> Self {
        Self { may_oversubscribe, ..Self::default() }
    }

    pub fn apply_round(&mut self, mut parts: Vec<ServiceRoundContribution>) -> Vec<MpiServiceEffect> {
        parts.sort_by_key(|part| part.node);
        let posts: Vec<_> =
            parts.iter_mut().map(|part| (part.node, std::mem::take(&mut part.posts))).collect();
        let mut effects = Vec::new();
        for (node, posts) in posts {
            for post in posts {
                match post {
                    MpiServicePost::Request { number, request } => {
                        self.on_request(MpiRequestId { node, number }, request, &mut parts, &mut effects);
                    }
                    MpiServicePost::Started { world, error } => {
                        effects.extend(self.on_world_started(world, error))
                    }
                    MpiServicePost::Addresses { of, reply } => {
                        let tickets = self.fetches.remove(&of).unwrap_or_default();
                        effects.extend(
                            tickets.into_iter().map(|ticket| MpiServiceEffect::Reply(ticket, reply.clone())),
                        );
                    }
                }
            }
        }
        effects
    }

    fn on_request(
        &mut self,
        ticket: MpiRequestId,
        request: MpiServiceRequest,
        parts: &mut [ServiceRoundContribution],
        effects: &mut Vec<MpiServiceEffect>,
    ) {
        let mut reply = |reply| effects.push(MpiServiceEffect::Reply(ticket, reply));
        match request {
            MpiServiceRequest::Publish { name, .. } if self.names.contains_key(&name) => {
                reply(MpiServiceReply::Exists)
            }
            MpiServiceRequest::Publish { name, value, .. }
                if self.names_bytes + name.len() + value.len() > PUBLISHED_NAMES_BYTES_MAX =>
            {
                reply(MpiServiceReply::Failed);
            }
            MpiServiceRequest::Publish { name, value, is_once } => {
                reply(MpiServiceReply::Done(Vec::new()));
                self.names_bytes += name.len() + value.len();
                self.names.insert(name, (value, is_once));
                for (name, ticket) in std::mem::take(&mut self.lookups) {
                    self.on_request(ticket, MpiServiceRequest::Lookup { name, waits: true }, parts, effects);
                }
            }
            MpiServiceRequest::Lookup { name, waits } => match self.names.get(&name).cloned() {
                Some((value, is_once)) => {
                    reply(MpiServiceReply::Done(value));
                    if is_once {
                        self.unpublish(&name);
                    }
                }
                None if waits => self.lookups.push((name, ticket)),
                None => reply(MpiServiceReply::NotFound),
            },
            MpiServiceRequest::Unpublish { name } => reply(self.unpublish(&name)),
            MpiServiceRequest::MpiSpawnRequest(spawn) => effects.push(self.place_spawn(ticket, spawn, parts)),
            MpiServiceRequest::Addresses(of) => {
                let tickets = self.fetches.entry(of).or_default();
                if tickets.is_empty() {
                    effects.push(MpiServiceEffect::Fetch(of));
                }
                tickets.push(ticket);
            }
        }
    }

    fn unpublish(&mut self, name: &[u8]) -> MpiServiceReply {
        let Some((value, _)) = self.names.remove(name) else { return MpiServiceReply::NotFound };
        self.names_bytes -= name.len() + value.len();
        MpiServiceReply::Done(Vec::new())
    }

    /// Chooses nodes with free cores for the processes of an MPI_Comm_spawn, starting with the caller's node. Excess
    /// processes are spread evenly, if oversubscription is allowed.
    fn place_spawn(
        &mut self,
        ticket: MpiRequestId,
        spawn: MpiSpawnRequest,
        parts: &mut [ServiceRoundContribution],
    ) -> MpiServiceEffect {
        let requested: u64 = spawn.programs.iter().map(|program| u64::from(program.count)).sum();
        let sum =
            |of: fn(&ServiceRoundContribution) -> u32| parts.iter().map(|part| u64::from(of(part))).sum();
        let spare = sum(|part| part.spare);
        let free = sum(|part| part.free);
        if requested == 0
            || requested > if self.may_oversubscribe { SPAWNED_PROCESSES_MAX.max(free) } else { free }
        {
            return MpiServiceEffect::NotEnoughCores { ticket, requested, spare, free };
        }
        let first = parts.iter().position(|part| part.node == ticket.node).unwrap_or(0);
        let count = parts.len();
        let mut shared = requested.saturating_sub(free);
        let mut nodes = Vec::new();
        for step in 0..count {
            let part = &mut parts[(first + step) % count];
            let own = u64::from(part.free).min(requested - nodes.len() as u64);
            let extra = shared.div_ceil((count - step) as u64);
            part.free -= own as u32;
            shared -= extra;
            nodes.extend(std::iter::repeat_n(part.node, (own + extra) as usize));
        }
        self.last_world += 1;
        self.starting
            .insert(self.last_world, StartingWorld { ticket, nodes_missing: count, error: String::new() });
        MpiServiceEffect::Start { world: self.last_world, nodes, spawn }
    }

    fn on_world_started(&mut self, world: u32, error: String) -> Option<MpiServiceEffect> {
        let starting = self.starting.get_mut(&world)?;
        starting.nodes_missing -= 1;
        if starting.error.is_empty() {
            starting.error = error;
        }
        if starting.nodes_missing > 0 {
            return None;
        }
        let StartingWorld { ticket, error, .. } = self.starting.remove(&world)?;
        Some(match error.is_empty() {
            true => MpiServiceEffect::Reply(ticket, MpiServiceReply::Spawned(world)),
            false => MpiServiceEffect::Failed { ticket, world, error },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pmix::protocol::SpawnProgram;

    const TICKET: MpiRequestId = MpiRequestId { node: 1, number: 7 };

    /// A round of three nodes with two spare cores each, in which node 1 posts.
    fn run_round(
        services: &mut GangServices,
        free: [u32; 3],
        posts: &[MpiServicePost],
    ) -> Vec<MpiServiceEffect> {
        let posts = |node| if node == 1 { posts.to_vec() } else { Vec::new() };
        let part = |node: u32| ServiceRoundContribution {
            node,
            spare: 2,
            free: free[node as usize],
            posts: posts(node),
        };
        services.apply_round([2, 0, 1].map(part).into())
    }

    fn submit(
        services: &mut GangServices,
        number: u32,
        request: MpiServiceRequest,
    ) -> Vec<(u32, MpiServiceReply)> {
        let reply = |effect| match effect {
            MpiServiceEffect::Reply(ticket, reply) => (ticket.number, reply),
            other => panic!("{other:?}"),
        };
        run_round(services, [0; 3], &[MpiServicePost::Request { number, request }])
            .into_iter()
            .map(reply)
            .collect()
    }

    fn spawn(count: u32) -> MpiServicePost {
        let programs = vec![SpawnProgram { count, ..SpawnProgram::default() }];
        MpiServicePost::Request {
            number: TICKET.number,
            request: MpiServiceRequest::MpiSpawnRequest(MpiSpawnRequest {
                programs,
                ..MpiSpawnRequest::default()
            }),
        }
    }

    fn placements(effects: &[MpiServiceEffect]) -> Vec<&[u32]> {
        effects
            .iter()
            .map(|effect| if let MpiServiceEffect::Start { nodes, .. } = effect { &nodes[..] } else { &[] })
            .collect()
    }

    #[test]
    fn names_are_published_once_and_waited_for() {
        let (services, name) = (&mut GangServices::default(), || b"sea".to_vec());
        let publish = |is_once| MpiServiceRequest::Publish { name: name(), value: b"port".to_vec(), is_once };
        let lookup = |waits| MpiServiceRequest::Lookup { name: name(), waits };
        let (done, port) = (|| MpiServiceReply::Done(Vec::new()), || MpiServiceReply::Done(b"port".to_vec()));
        assert_eq!(submit(services, 1, lookup(false)), [(1, MpiServiceReply::NotFound)]);
        assert_eq!(submit(services, 2, lookup(true)), []);
        assert_eq!(submit(services, 3, lookup(true)), []);
        assert_eq!(submit(services, 4, publish(true)), [(4, done()), (2, port())]);
        assert_eq!(submit(services, 5, publish(false)), [(5, done()), (3, port())]);
        assert_eq!(submit(services, 6, publish(false)), [(6, MpiServiceReply::Exists)]);
        assert_eq!(submit(services, 7, MpiServiceRequest::Unpublish { name: name() }), [(7, done())]);
        assert_eq!(
            submit(services, 8, MpiServiceRequest::Unpublish { name: name() }),
            [(8, MpiServiceReply::NotFound)]
        );
        assert_eq!(services.names_bytes, 0);
    }

    #[test]
    fn spawns_in_one_round_get_distinct_cores() {
        let effects = run_round(&mut GangServices::new(false), [2, 1, 2], &[spawn(2), spawn(4), spawn(3)]);
        assert_eq!(placements(&effects), [&[1, 2][..], &[], &[2, 0, 0]]);
        assert_eq!(
            effects[1],
            MpiServiceEffect::NotEnoughCores { ticket: TICKET, requested: 4, spare: 6, free: 3 }
        );
    }

    #[test]
    fn oversubscribed_processes_are_spread() {
        let services = &mut GangServices::new(true);
        assert_eq!(placements(&run_round(services, [2, 0, 0], &[spawn(6)])), [[1, 1, 2, 0, 0, 0]]);
        assert!(matches!(
            run_round(services, [0; 3], &[spawn(u32::MAX)])[..],
            [MpiServiceEffect::NotEnoughCores { .. }]
        ));
    }

    #[test]
    fn spawn_is_answered_after_all_nodes_report() {
        let services = &mut GangServices::new(false);
        run_round(services, [2; 3], &[spawn(1), spawn(1)]);
        let started = |world, error: &str| MpiServicePost::Started { world, error: error.to_owned() };
        assert_eq!(run_round(services, [0; 3], &[started(1, ""), started(2, "no file"), started(1, "")]), []);
        assert_eq!(
            run_round(services, [0; 3], &[started(1, ""), started(2, ""), started(2, "")]),
            [
                MpiServiceEffect::Reply(TICKET, MpiServiceReply::Spawned(1)),
                MpiServiceEffect::Failed { ticket: TICKET, world: 2, error: "no file".to_owned() }
            ]
        );
    }
}
