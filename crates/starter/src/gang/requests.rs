//! Passes the ranks' requests to the gang's `services`, and the replies back. Across nodes a round is an exchange,
//! started by a node that has something to post; the scheduler then asks the other nodes for their contributions.

use super::native::ExchangeWaiter;
use super::services::{
    GangServices, MpiRequestId, MpiServiceEffect, MpiServicePost, SPAWNED_PROCESSES_MAX,
    ServiceRoundContribution,
};
use super::{GangDeadline, Starter};
use crate::pmix::protocol::{
    JOB_WORLD_NUMBER, Member, MpiServiceReply, MpiServiceRequest, MpiWireFormat, ToPmixServer,
};
use crate::timers::StarterTimer;
use dc_model::codec::{ByteLayout, ByteReader, ByteWriter};
use dc_model::job::NodeMpiHint;
use dc_model::wire::MpiFenceId;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub const SPAWN_FAILED_NOTICE: &str = "MPI_Comm_spawn fails";
/// The fence group number of the exchanges (rounds) in which a gang's nodes share requests for name, spawn and address
/// services.
const SERVICE_ROUND_FENCE_GROUP: u64 = u64::MAX;
/// How long MPI_Comm_spawn waits for the cores of earlier spawned processes. They exit some time after they have
/// disconnected.
const SPAWN_CORES_TIMEOUT: Duration = Duration::from_secs(10);
const SPAWN_CORES_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Where an MPI service request came from, and its reply goes: a rank's PMI socket, or the PMIx server.
#[derive(Clone, Copy, Debug)]
pub enum MpiRequester {
    Pmi { world: u32, slot: usize },
    Pmix { ticket: u32 },
}

#[derive(Debug)]
pub struct GangRequests {
    services: GangServices,
    /// This node's requests without a reply, by number.
    pending: BTreeMap<u32, (MpiRequester, MpiServiceRequest, Instant)>,
    last_number: u32,
    /// The requests and answers that this node contributes to the next round.
    posts: Vec<MpiServicePost>,
    rounds_started: u32,
    is_in_round: bool,
}

impl GangRequests {
    #[must_use]
    pub fn new(may_oversubscribe: bool) -> Self {
        let (services, pending) = (GangServices::new(may_oversubscribe), BTreeMap::new());
        Self { services, pending, last_number: 0, posts: Vec::new(), rounds_started: 0, is_in_round: false }
    }
}

impl Starter {
    pub(super) fn submit_mpi_request(&mut self, client: MpiRequester, request: MpiServiceRequest) {
        let Some(native) = self.native_gang() else { return };
        let number = native.requests.last_number.wrapping_add(1);
        native.requests.last_number = number;
        native.requests.pending.insert(number, (client, request, Instant::now()));
        self.post_request(number);
    }

    pub(super) fn post_request(&mut self, number: u32) {
        if let Some((_, request, _)) =
            self.native_gang().and_then(|native| native.requests.pending.get(&number))
        {
            let request = request.clone();
            self.post_to_services(MpiServicePost::Request { number, request });
        }
    }

    pub(super) fn post_to_services(&mut self, post: MpiServicePost) {
        if let Some(native) = self.native_gang() {
            native.requests.posts.push(post);
        }
        self.run_service_rounds();
    }

    /// Starts an exchange round between the gang's nodes if this node has service requests or answers to share. On a
    /// single node the round completes at once.
    fn run_service_rounds(&mut self) {
        while let Some(native) = self.native_gang()
            && !native.requests.is_in_round
            && !native.requests.posts.is_empty()
        {
            let Some(id) = self.join_service_round() else { continue };
            // A resent contribution makes the scheduler ask the other nodes at once.
            self.send_fence_contribution(id);
        }
    }

    /// Joins a round of service requests that another node may have started, when the scheduler asks for this node's
    /// contribution.
    pub(crate) fn on_service_round_wanted(&mut self, id: MpiFenceId) {
        if let Some(native) = self.native_gang()
            && !native.requests.is_in_round
            && id
                == (MpiFenceId {
                    attempt: native.attempt,
                    group: SERVICE_ROUND_FENCE_GROUP,
                    number: native.requests.rounds_started + 1,
                })
        {
            self.join_service_round();
        }
    }

    /// Sends this node's contribution to the next round of service requests; returns the ID of the exchange, if there
    /// are other nodes to wait for.
    fn join_service_round(&mut self) -> Option<MpiFenceId> {
        let (spare, free) = self.spare_cores();
        let native = self.native_gang()?;
        let requests = &mut native.requests;
        let part = ServiceRoundContribution {
            node: native.node,
            spare,
            free,
            posts: std::mem::take(&mut requests.posts),
        };
        requests.is_in_round = true;
        requests.rounds_started += 1;
        if native.node_count == 1 {
            self.apply_service_round(vec![part]);
            return None;
        }
        let (id, nodes) = (
            MpiFenceId {
                attempt: native.attempt,
                group: SERVICE_ROUND_FENCE_GROUP,
                number: requests.rounds_started,
            },
            native.node_count,
        );
        let mut w = ByteWriter::new();
        MpiWireFormat::put(&part, &mut w);
        self.start_exchange(ExchangeWaiter::ServiceRound, SERVICE_ROUND_FENCE_GROUP, nodes, w.bytes);
        Some(id)
    }

    pub(super) fn on_service_round_complete(&mut self, bytes: &[u8]) {
        let (r, mut parts) = (&mut ByteReader::new(bytes), Vec::new());
        while !r.rest().is_empty() {
            match MpiWireFormat::get(r) {
                Ok(part) => parts.push(part),
                Err(error) => return self.on_bad_exchange(error),
            }
        }
        self.apply_service_round(parts);
        self.run_service_rounds();
    }

    /// Applies all nodes' contributions to a completed round of service requests. New posts caused by its effects wait
    /// until all effects are carried out.
    fn apply_service_round(&mut self, parts: Vec<ServiceRoundContribution>) {
        let Some(native) = self.native_gang() else { return };
        let here = native.node;
        for effect in native.requests.services.apply_round(parts) {
            match effect {
                MpiServiceEffect::Start { world, nodes, spawn } => self.start_world(world, nodes, spawn),
                MpiServiceEffect::Fetch(of) => self.fetch_addresses(of),
                MpiServiceEffect::Failed { ticket, world, error } => {
                    self.kill_world(world);
                    if ticket.node == here {
                        self.refuse_spawn(ticket, &error);
                    }
                }
                MpiServiceEffect::Reply(ticket, reply) if ticket.node == here => {
                    self.reply_to_requester(ticket, reply)
                }
                MpiServiceEffect::NotEnoughCores { ticket, requested, spare, free }
                    if ticket.node == here =>
                {
                    self.on_spawn_lacks_cores(ticket, requested, spare, free);
                }
                MpiServiceEffect::Reply(..) | MpiServiceEffect::NotEnoughCores { .. } => {}
            }
        }
        if let Some(native) = self.native_gang() {
            native.requests.is_in_round = false;
        }
    }

    fn fetch_addresses(&mut self, of: Member) {
        let Some(native) = self.native_gang() else { return };
        match native.worlds.get(&of.world).and_then(|world| world.rank_nodes.get(of.rank as usize)) {
            Some(node) if *node == native.node => self.send_to_pmix(&ToPmixServer::Addresses(of)),
            Some(_) => {}
            None => self.post_to_services(MpiServicePost::Addresses { of, reply: MpiServiceReply::NotFound }),
        }
    }

    fn reply_to_requester(&mut self, ticket: MpiRequestId, reply: MpiServiceReply) {
        let Some(native) = self.native_gang() else { return };
        match native.requests.pending.remove(&ticket.number) {
            Some((MpiRequester::Pmix { ticket }, ..)) => {
                self.send_to_pmix(&ToPmixServer::MpiServiceReply { ticket, reply })
            }
            Some((MpiRequester::Pmi { world, slot }, request, _)) => {
                native.send_pmi_reply(world, slot, &super::pmi::requests::format_reply(&request, &reply));
            }
            None => {}
        }
    }

    fn on_spawn_lacks_cores(&mut self, ticket: MpiRequestId, requested: u64, spare: u64, free: u64) {
        let Some(gang) = &self.gang else { return };
        let Some(native) = &gang.native else { return };
        let may_wait = |(.., since): &(_, _, Instant)| since.elapsed() < SPAWN_CORES_TIMEOUT;
        if (1..=spare).contains(&requested)
            && native.requests.pending.get(&ticket.number).is_some_and(may_wait)
        {
            let timer = StarterTimer::Gang(gang.serial, GangDeadline::Spawn(ticket.number));
            return self.timers.set(Instant::now() + SPAWN_CORES_POLL_INTERVAL, timer);
        }
        let why = if native.mpi_mode == NodeMpiHint::WithoutSpawn {
            "the kernel's own file does not call it, so that the job is not prepared for it; give --mpi=native".to_owned()
        } else if requested == 0 || native.mpi_mode == NodeMpiHint::Oversubscribed {
            format!("it can start 1 to {SPAWNED_PROCESSES_MAX} processes, not {requested}")
        } else {
            format!(
                "it needs a core for each process, {requested} in all, and the job has {free} free; give the ranks more \
                 with -c, or let processes share cores with --oversubscribe"
            )
        };
        self.refuse_spawn(ticket, &why);
    }

    fn refuse_spawn(&mut self, ticket: MpiRequestId, why: &str) {
        self.control.send_notice(format!("{SPAWN_FAILED_NOTICE}: {why}"));
        let Some(native) = self.native_gang() else { return };
        let is_alone = native.worlds[&JOB_WORLD_NUMBER].rank_nodes.len() == 1 && native.spawned.is_empty();
        match native.requests.pending.get(&ticket.number) {
            Some((_, MpiServiceRequest::MpiSpawnRequest(spawn), _)) if spawn.strands_others && !is_alone => {
                self.fail_job()
            }
            _ => self.reply_to_requester(ticket, MpiServiceReply::Failed),
        }
    }
}
