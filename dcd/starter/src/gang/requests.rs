//! Passes the ranks' requests to the gang's `services`, and the replies back. Across nodes a round is an exchange,
//! started by a node that has something to post; the scheduler then asks the other nodes for their contributions.

use super::native::Waiter;
use super::services::{Effect, Part, Post, SPAWNED_MAX, Services, Ticket};
use super::{Deadline, Starter};
use crate::pmix::protocol::{JOB, Member, Mpi, Reply, Request, ToServer};
use crate::timers::Timer;
use dc_model::codec::{Layout, Reader, Writer};
use dc_model::job::NodeMpi;
use dc_model::wire::FenceId;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub const SPAWN_FAILS: &str = "MPI_Comm_spawn fails";
/// The fence group that service rounds use.
const ROUNDS: u64 = u64::MAX;
/// How long a spawn waits for the cores of earlier processes. They exit some time after they have disconnected.
const CORES_WAIT: Duration = Duration::from_secs(10);
const CORES_POLL: Duration = Duration::from_millis(50);

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
pub enum Client {
    Pmi { world: u32, seat: usize },
    Pmix { ticket: u32 },
}

#[derive(Debug)]
pub struct Requests {
    services: Services,
    /// This node's requests without a reply, by number.
    open: BTreeMap<u32, (Client, Request, Instant)>,
    last_number: u32,
    /// The posts for the next round.
    posts: Vec<Post>,
    rounds_begun: u32,
    is_in_round: bool,
}

impl Requests {
    #[must_use]
    pub fn new(may_oversubscribe: bool) -> Self {
        let (services, open) = (Services::new(may_oversubscribe), BTreeMap::new());
        Self { services, open, last_number: 0, posts: Vec::new(), rounds_begun: 0, is_in_round: false }
    }
}

impl Starter {
    pub(super) fn request(&mut self, client: Client, request: Request) {
        let Some(native) = self.native() else { return };
        let number = native.requests.last_number.wrapping_add(1);
        native.requests.last_number = number;
        native.requests.open.insert(number, (client, request, Instant::now()));
        self.post_request(number);
    }

    pub(super) fn post_request(&mut self, number: u32) {
        if let Some((_, request, _)) = self.native().and_then(|native| native.requests.open.get(&number)) {
            let request = request.clone();
            self.post(Post::Request { number, request });
        }
    }

    pub(super) fn post(&mut self, post: Post) {
        if let Some(native) = self.native() {
            native.requests.posts.push(post);
        }
        self.run_rounds();
    }

    /// Starts a round if there is something to post. On a single node the round completes at once.
    fn run_rounds(&mut self) {
        while let Some(native) = self.native()
            && !native.requests.is_in_round
            && !native.requests.posts.is_empty()
        {
            let Some(id) = self.join_round() else { continue };
            // A resent contribution makes the scheduler ask the other nodes at once.
            self.send_pending_part(id);
        }
    }

    /// Joins a round that another node may have started, when the scheduler asks for this node's contribution.
    pub(crate) fn on_round_wanted(&mut self, id: FenceId) {
        if let Some(native) = self.native()
            && !native.requests.is_in_round
            && id
                == (FenceId {
                    attempt: native.attempt,
                    group: ROUNDS,
                    number: native.requests.rounds_begun + 1,
                })
        {
            self.join_round();
        }
    }

    /// Contributes to the next round; returns the exchange, if there are other nodes to wait for.
    fn join_round(&mut self) -> Option<FenceId> {
        let (spare, free) = self.spare_cores();
        let native = self.native()?;
        let requests = &mut native.requests;
        let part = Part { node: native.node, spare, free, posts: std::mem::take(&mut requests.posts) };
        requests.is_in_round = true;
        requests.rounds_begun += 1;
        if native.nodes == 1 {
            self.apply_round(vec![part]);
            return None;
        }
        let (id, nodes) =
            (FenceId { attempt: native.attempt, group: ROUNDS, number: requests.rounds_begun }, native.nodes);
        let mut w = Writer::new();
        Mpi::put(&part, &mut w);
        self.exchange(Waiter::Round, ROUNDS, nodes, w.bytes);
        Some(id)
    }

    pub(super) fn on_round(&mut self, bytes: &[u8]) {
        let (r, mut parts) = (&mut Reader::new(bytes), Vec::new());
        while !r.rest().is_empty() {
            match Mpi::get(r) {
                Ok(part) => parts.push(part),
                Err(error) => return self.on_bad_exchange(error),
            }
        }
        self.apply_round(parts);
        self.run_rounds();
    }

    /// Applies a completed round. Posts caused by its effects wait until all effects are carried out.
    fn apply_round(&mut self, parts: Vec<Part>) {
        let Some(native) = self.native() else { return };
        let here = native.node;
        for effect in native.requests.services.apply(parts) {
            match effect {
                Effect::Start { world, nodes, spawn } => self.start_world(world, nodes, spawn),
                Effect::Fetch(of) => self.fetch_addresses(of),
                Effect::Failed { ticket, world, error } => {
                    self.kill_world(world);
                    if ticket.node == here {
                        self.refuse_spawn(ticket, &error);
                    }
                }
                Effect::Reply(ticket, reply) if ticket.node == here => self.reply(ticket, reply),
                Effect::NoRoom { ticket, wanted, spare, free } if ticket.node == here => {
                    self.on_no_room(ticket, wanted, spare, free);
                }
                Effect::Reply(..) | Effect::NoRoom { .. } => {}
            }
        }
        if let Some(native) = self.native() {
            native.requests.is_in_round = false;
        }
    }

    fn fetch_addresses(&mut self, of: Member) {
        let Some(native) = self.native() else { return };
        match native.worlds.get(&of.world).and_then(|world| world.nodes.get(of.rank as usize)) {
            Some(node) if *node == native.node => self.tell_pmix(&ToServer::Addresses(of)),
            Some(_) => {}
            None => self.post(Post::Addresses { of, reply: Reply::NotFound }),
        }
    }

    fn reply(&mut self, ticket: Ticket, reply: Reply) {
        let Some(native) = self.native() else { return };
        match native.requests.open.remove(&ticket.number) {
            Some((Client::Pmix { ticket }, ..)) => self.tell_pmix(&ToServer::Reply { ticket, reply }),
            Some((Client::Pmi { world, seat }, request, _)) => {
                native.answer(world, seat, &super::pmi_requests::answer(&request, &reply));
            }
            None => {}
        }
    }

    fn on_no_room(&mut self, ticket: Ticket, wanted: u64, spare: u64, free: u64) {
        let Some(gang) = &self.gang else { return };
        let Some(native) = &gang.native else { return };
        let may_wait = |(.., since): &(_, _, Instant)| since.elapsed() < CORES_WAIT;
        if (1..=spare).contains(&wanted) && native.requests.open.get(&ticket.number).is_some_and(may_wait) {
            let timer = Timer::Gang(gang.serial, Deadline::Spawn(ticket.number));
            return self.timers.set(Instant::now() + CORES_POLL, timer);
        }
        let why = if native.hint == NodeMpi::WithoutSpawn {
            "the kernel's own file does not call it, so that the job is not prepared for it; give --mpi=native".to_owned()
        } else if wanted == 0 || native.hint == NodeMpi::Oversubscribed {
            format!("it can start 1 to {SPAWNED_MAX} processes, not {wanted}")
        } else {
            format!(
                "it needs a core for each process, {wanted} in all, and the job has {free} free; give the ranks more \
                 with -c, or let processes share cores with --oversubscribe"
            )
        };
        self.refuse_spawn(ticket, &why);
    }

    fn refuse_spawn(&mut self, ticket: Ticket, why: &str) {
        self.control.notice(format!("{SPAWN_FAILS}: {why}"));
        let Some(native) = self.native() else { return };
        let is_alone = native.worlds[&JOB].nodes.len() == 1 && native.spawned.is_empty();
        match native.requests.open.get(&ticket.number) {
            Some((_, Request::Spawn(spawn), _)) if spawn.strands_others && !is_alone => self.fail_job(),
            _ => self.reply(ticket, Reply::Failed),
        }
    }
}
