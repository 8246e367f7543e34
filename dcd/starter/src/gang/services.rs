//! The services of a gang that span its nodes: published names, spawns, addresses on demand. All nodes keep the same
//! state by applying the same rounds: in each, every node sends a [`RoundContribution`] and receives those of all. No
//! I/O; `requests` runs the rounds and carries out their effects.

use crate::pmix::protocol::{Member, Mpi, Reply, Request, Spawn};
use dc_model::layouts;
use std::collections::BTreeMap;

/// Total bytes of a job's published names and values.
const NAMES_BYTES_MAX: usize = 64 << 20;
/// The most processes of one spawn, with --oversubscribe too.
pub const SPAWNED_MAX: u64 = 4096;

/// Identifies a request across all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    pub node: u32,
    pub number: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Post {
    Request {
        number: u32,
        request: Request,
    },
    /// This node has started its processes of a world. `error` is empty after a success.
    Started {
        world: u32,
        error: String,
    },
    Addresses {
        of: Member,
        reply: Reply,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    pub node: u32,
    /// The job's cores on the node beyond one for each rank; `free` counts those without a spawned process.
    pub spare: u32,
    pub free: u32,
    pub posts: Vec<Post>,
}

layouts! { Mpi;
    enum Post: u8, "post" {
        1 => Request { number, request }, 2 => Started { world, error }, 3 => Addresses { of, reply },
    }
    struct Part { node, spare, free, posts }
}

/// A result of a service round. All nodes compute the same effects, and each acts on those that concern it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    Reply(Ticket, Reply),
    /// Start a world, each rank on its node. Every node answers with [`ServicePost::Started`].
    Start {
        world: u32,
        nodes: Vec<u32>,
        spawn: Spawn,
    },
    /// A spawn lacks cores. It fits once other processes have ended, if it needs at most `spare`.
    NoRoom {
        ticket: Ticket,
        wanted: u64,
        spare: u64,
        free: u64,
    },
    /// A process of the world could not be started: kill the others.
    Failed {
        ticket: Ticket,
        world: u32,
        error: String,
    },
    /// Fetch a process's addresses; its node answers with [`ServicePost::Addresses`].
    Fetch(Member),
}

#[derive(Debug)]
struct Starting {
    ticket: Ticket,
    nodes_missing: usize,
    error: String,
}

#[derive(Default, Debug)]
pub struct Services {
    may_oversubscribe: bool,
    /// The published names, each with its value and whether a lookup removes it.
    names: BTreeMap<Vec<u8>, (Vec<u8>, bool)>,
    names_bytes: usize,
    lookups: Vec<(Vec<u8>, Ticket)>,
    fetches: BTreeMap<Member, Vec<Ticket>>,
    starting: BTreeMap<u32, Starting>,
    last_world: u32,
}

impl Services {
    #[must_use]
    pub fn new(may_oversubscribe: bool) -> Self {
        Self { may_oversubscribe, ..Self::default() }
    }

    pub fn apply(&mut self, mut parts: Vec<Part>) -> Vec<Effect> {
        parts.sort_by_key(|part| part.node);
        let posts: Vec<_> =
            parts.iter_mut().map(|part| (part.node, std::mem::take(&mut part.posts))).collect();
        let mut effects = Vec::new();
        for (node, posts) in posts {
            for post in posts {
                match post {
                    Post::Request { number, request } => {
                        self.on_request(Ticket { node, number }, request, &mut parts, &mut effects);
                    }
                    Post::Started { world, error } => effects.extend(self.on_started(world, error)),
                    Post::Addresses { of, reply } => {
                        let tickets = self.fetches.remove(&of).unwrap_or_default();
                        effects
                            .extend(tickets.into_iter().map(|ticket| Effect::Reply(ticket, reply.clone())));
                    }
                }
            }
        }
        effects
    }

    fn on_request(
        &mut self,
        ticket: Ticket,
        request: Request,
        parts: &mut [Part],
        effects: &mut Vec<Effect>,
    ) {
        let mut reply = |reply| effects.push(Effect::Reply(ticket, reply));
        match request {
            Request::Publish { name, .. } if self.names.contains_key(&name) => reply(Reply::Exists),
            Request::Publish { name, value, .. }
                if self.names_bytes + name.len() + value.len() > NAMES_BYTES_MAX =>
            {
                reply(Reply::Failed);
            }
            Request::Publish { name, value, is_once } => {
                reply(Reply::Done(Vec::new()));
                self.names_bytes += name.len() + value.len();
                self.names.insert(name, (value, is_once));
                for (name, ticket) in std::mem::take(&mut self.lookups) {
                    self.on_request(ticket, Request::Lookup { name, waits: true }, parts, effects);
                }
            }
            Request::Lookup { name, waits } => match self.names.get(&name).cloned() {
                Some((value, is_once)) => {
                    reply(Reply::Done(value));
                    if is_once {
                        self.unpublish(&name);
                    }
                }
                None if waits => self.lookups.push((name, ticket)),
                None => reply(Reply::NotFound),
            },
            Request::Unpublish { name } => reply(self.unpublish(&name)),
            Request::Spawn(spawn) => effects.push(self.place(ticket, spawn, parts)),
            Request::Addresses(of) => {
                let tickets = self.fetches.entry(of).or_default();
                effects.extend(tickets.is_empty().then_some(Effect::Fetch(of)));
                tickets.push(ticket);
            }
        }
    }

    fn unpublish(&mut self, name: &[u8]) -> Reply {
        let Some((value, _)) = self.names.remove(name) else { return Reply::NotFound };
        self.names_bytes -= name.len() + value.len();
        Reply::Done(Vec::new())
    }

    /// Places a spawn on free cores, starting with the caller's node. Excess processes are spread evenly, if
    /// oversubscription is allowed.
    fn place(&mut self, ticket: Ticket, spawn: Spawn, parts: &mut [Part]) -> Effect {
        let wanted: u64 = spawn.programs.iter().map(|program| u64::from(program.count)).sum();
        let sum = |of: fn(&Part) -> u32| parts.iter().map(|part| u64::from(of(part))).sum();
        let (spare, free) = (sum(|part| part.spare), sum(|part| part.free));
        if wanted == 0 || wanted > if self.may_oversubscribe { SPAWNED_MAX.max(free) } else { free } {
            return Effect::NoRoom { ticket, wanted, spare, free };
        }
        let first = parts.iter().position(|part| part.node == ticket.node).unwrap_or(0);
        let (count, mut shared, mut nodes) = (parts.len(), wanted.saturating_sub(free), Vec::new());
        for step in 0..count {
            let part = &mut parts[(first + step) % count];
            let own = u64::from(part.free).min(wanted - nodes.len() as u64);
            let extra = shared.div_ceil((count - step) as u64);
            (part.free, shared) = (part.free - own as u32, shared - extra);
            nodes.extend(std::iter::repeat_n(part.node, (own + extra) as usize));
        }
        self.last_world += 1;
        self.starting
            .insert(self.last_world, Starting { ticket, nodes_missing: count, error: String::new() });
        Effect::Start { world: self.last_world, nodes, spawn }
    }

    fn on_started(&mut self, world: u32, error: String) -> Option<Effect> {
        let starting = self.starting.get_mut(&world)?;
        starting.nodes_missing -= 1;
        if starting.error.is_empty() {
            starting.error = error;
        }
        if starting.nodes_missing > 0 {
            return None;
        }
        let Starting { ticket, error, .. } = self.starting.remove(&world)?;
        Some(match error.is_empty() {
            true => Effect::Reply(ticket, Reply::Spawned(world)),
            false => Effect::Failed { ticket, world, error },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pmix::protocol::Program;

    const TICKET: Ticket = Ticket { node: 1, number: 7 };

    /// A round of three nodes with two spare cores each, in which node 1 posts.
    fn round(services: &mut Services, free: [u32; 3], posts: &[Post]) -> Vec<Effect> {
        let posts = |node| if node == 1 { posts.to_vec() } else { Vec::new() };
        let part = |node: u32| Part { node, spare: 2, free: free[node as usize], posts: posts(node) };
        services.apply([2, 0, 1].map(part).into())
    }

    fn ask(services: &mut Services, number: u32, request: Request) -> Vec<(u32, Reply)> {
        let reply = |effect| match effect {
            Effect::Reply(ticket, reply) => (ticket.number, reply),
            other => panic!("{other:?}"),
        };
        round(services, [0; 3], &[Post::Request { number, request }]).into_iter().map(reply).collect()
    }

    fn spawn(count: u32) -> Post {
        let programs = vec![Program { count, ..Program::default() }];
        Post::Request {
            number: TICKET.number,
            request: Request::Spawn(Spawn { programs, ..Spawn::default() }),
        }
    }

    fn placed(effects: &[Effect]) -> Vec<&[u32]> {
        effects
            .iter()
            .map(|effect| if let Effect::Start { nodes, .. } = effect { &nodes[..] } else { &[] })
            .collect()
    }

    #[test]
    fn names_are_published_once_and_waited_for() {
        let (services, name) = (&mut Services::default(), || b"sea".to_vec());
        let publish = |is_once| Request::Publish { name: name(), value: b"port".to_vec(), is_once };
        let lookup = |waits| Request::Lookup { name: name(), waits };
        let (done, port) = (|| Reply::Done(Vec::new()), || Reply::Done(b"port".to_vec()));
        assert_eq!(ask(services, 1, lookup(false)), [(1, Reply::NotFound)]);
        assert_eq!(ask(services, 2, lookup(true)), []);
        assert_eq!(ask(services, 3, lookup(true)), []);
        assert_eq!(ask(services, 4, publish(true)), [(4, done()), (2, port())]);
        assert_eq!(ask(services, 5, publish(false)), [(5, done()), (3, port())]);
        assert_eq!(ask(services, 6, publish(false)), [(6, Reply::Exists)]);
        assert_eq!(ask(services, 7, Request::Unpublish { name: name() }), [(7, done())]);
        assert_eq!(ask(services, 8, Request::Unpublish { name: name() }), [(8, Reply::NotFound)]);
        assert_eq!(services.names_bytes, 0);
    }

    #[test]
    fn spawns_of_one_round_do_not_get_the_same_cores() {
        let effects = round(&mut Services::new(false), [2, 1, 2], &[spawn(2), spawn(4), spawn(3)]);
        assert_eq!(placed(&effects), [&[1, 2][..], &[], &[2, 0, 0]]);
        assert_eq!(effects[1], Effect::NoRoom { ticket: TICKET, wanted: 4, spare: 6, free: 3 });
    }

    #[test]
    fn oversubscribed_processes_are_spread() {
        let services = &mut Services::new(true);
        assert_eq!(placed(&round(services, [2, 0, 0], &[spawn(6)])), [[1, 1, 2, 0, 0, 0]]);
        assert!(matches!(round(services, [0; 3], &[spawn(u32::MAX)])[..], [Effect::NoRoom { .. }]));
    }

    #[test]
    fn a_spawn_is_answered_when_all_nodes_have_started_theirs() {
        let services = &mut Services::new(false);
        round(services, [2; 3], &[spawn(1), spawn(1)]);
        let started = |world, error: &str| Post::Started { world, error: error.to_owned() };
        assert_eq!(round(services, [0; 3], &[started(1, ""), started(2, "no file"), started(1, "")]), []);
        assert_eq!(
            round(services, [0; 3], &[started(1, ""), started(2, ""), started(2, "")]),
            [
                Effect::Reply(TICKET, Reply::Spawned(1)),
                Effect::Failed { ticket: TICKET, world: 2, error: "no file".to_owned() }
            ]
        );
    }
}
