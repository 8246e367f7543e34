//! Passes the ranks' requests to the gang's `services`, and the replies back. Across nodes a round is an exchange,
//! started by a node that has something to post; the scheduler then asks the other nodes for their contributions.

use super::NativeGang;
use super::exchanges::ExchangeWaiter;
use crate::gang::GangEffects;
use crate::gang::pmi::requests::format_reply;
use crate::gang::ranks::GangRanks;
use crate::gang::services::{
    GangServices, MpiRequestId, MpiServiceEffect, MpiServicePost, SPAWNED_PROCESSES_MAX,
    ServiceRoundContribution,
};
use crate::pmix::protocol::{Member, MpiServiceReply, MpiServiceRequest, MpiWireFormat, ToPmixServer};
use crate::timers::GangDeadline;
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
struct PendingMpiRequest {
    requester: MpiRequester,
    request: MpiServiceRequest,
    since: Instant,
}

#[derive(Default, Debug)]
pub struct GangRequests {
    services: GangServices,
    /// This node's requests without a reply, by number.
    pending: BTreeMap<u32, PendingMpiRequest>,
    last_number: u32,
    /// The requests and answers that this node contributes to the next round.
    posts: Vec<MpiServicePost>,
    rounds_started: u32,
    is_in_round: bool,
}

impl GangRequests {
    #[must_use]
    pub fn new(may_oversubscribe: bool) -> Self {
        Self { services: GangServices::new(may_oversubscribe), ..Self::default() }
    }
}

impl NativeGang {
    pub(super) fn submit_mpi_request(
        &mut self,
        requester: MpiRequester,
        request: MpiServiceRequest,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let number = self.requests.last_number.wrapping_add(1);
        self.requests.last_number = number;
        self.requests.pending.insert(number, PendingMpiRequest { requester, request, since: Instant::now() });
        self.post_request(number, ranks, effects);
    }

    pub(in crate::gang) fn post_request(
        &mut self,
        number: u32,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        if let Some(pending) = self.requests.pending.get(&number) {
            let request = pending.request.clone();
            self.post_to_services(MpiServicePost::Request { number, request }, ranks, effects);
        }
    }

    pub(super) fn post_to_services(
        &mut self,
        post: MpiServicePost,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        self.requests.posts.push(post);
        self.run_service_rounds(ranks, effects);
    }

    /// Starts an exchange round between the gang's nodes if this node has service requests or answers to share. On a
    /// single node the round completes at once.
    fn run_service_rounds(&mut self, ranks: &mut GangRanks, effects: &mut GangEffects<'_>) {
        while !self.requests.is_in_round && !self.requests.posts.is_empty() {
            if let Some(id) = self.join_service_round(ranks, effects) {
                // A resent contribution makes the scheduler ask the other nodes at once.
                ranks.send_fence_contribution(id, effects);
            }
        }
    }

    fn next_round_id(&self) -> MpiFenceId {
        let number = self.requests.rounds_started + 1;
        MpiFenceId { attempt: self.attempt, group: SERVICE_ROUND_FENCE_GROUP, number }
    }

    /// Joins a round of service requests that another node may have started, when the scheduler asks for this node's
    /// contribution.
    pub(in crate::gang) fn on_service_round_wanted(
        &mut self,
        id: MpiFenceId,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        if !self.requests.is_in_round && id == self.next_round_id() {
            self.join_service_round(ranks, effects);
        }
    }

    /// Sends this node's contribution to the next round of service requests; returns the ID of the exchange, if there
    /// are other nodes to wait for.
    fn join_service_round(
        &mut self,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) -> Option<MpiFenceId> {
        let (spare, free) = self.spare_cores(ranks, effects.table);
        let posts = std::mem::take(&mut self.requests.posts);
        let part = ServiceRoundContribution { node: self.node, spare, free, posts };
        let id = self.next_round_id();
        self.requests.is_in_round = true;
        self.requests.rounds_started += 1;
        if self.node_count == 1 {
            self.apply_service_round(vec![part], ranks, effects);
            return None;
        }
        let mut writer = ByteWriter::new();
        MpiWireFormat::put(&part, &mut writer);
        self.start_exchange(
            ExchangeWaiter::ServiceRound,
            id.group,
            self.node_count,
            writer.bytes,
            ranks,
            effects,
        );
        Some(id)
    }

    pub(super) fn on_service_round_complete(
        &mut self,
        bytes: &[u8],
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let mut reader = ByteReader::new(bytes);
        let mut parts = Vec::new();
        while !reader.rest().is_empty() {
            match MpiWireFormat::get(&mut reader) {
                Ok(part) => parts.push(part),
                Err(error) => return self.on_bad_exchange(error, ranks, effects),
            }
        }
        self.apply_service_round(parts, ranks, effects);
        self.run_service_rounds(ranks, effects);
    }

    /// Applies all nodes' contributions to a completed round of service requests. New posts caused by its effects wait
    /// until all effects are carried out.
    fn apply_service_round(
        &mut self,
        parts: Vec<ServiceRoundContribution>,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let here = self.node;
        for effect in self.requests.services.apply_round(parts) {
            match effect {
                MpiServiceEffect::Start { world, nodes, spawn } => {
                    self.start_world(world, nodes, spawn, ranks, effects)
                }
                MpiServiceEffect::Fetch(of) => self.fetch_addresses(of, ranks, effects),
                MpiServiceEffect::Failed { ticket, world, error } => {
                    self.kill_world(world);
                    if ticket.node == here {
                        self.refuse_spawn(ticket, &error, ranks, effects);
                    }
                }
                MpiServiceEffect::Reply(ticket, reply) if ticket.node == here => {
                    self.reply_to_requester(ticket, reply)
                }
                MpiServiceEffect::NotEnoughCores { ticket, requested, spare, free }
                    if ticket.node == here =>
                {
                    self.on_spawn_lacks_cores(ticket, requested, spare, free, ranks, effects);
                }
                MpiServiceEffect::Reply(..) | MpiServiceEffect::NotEnoughCores { .. } => {}
            }
        }
        self.requests.is_in_round = false;
    }

    fn fetch_addresses(&mut self, of: Member, ranks: &mut GangRanks, effects: &mut GangEffects<'_>) {
        match self.worlds.get(&of.world).and_then(|world| world.rank_nodes.get(of.rank as usize)) {
            Some(node) if *node == self.node => self.send_to_pmix(&ToPmixServer::Addresses(of)),
            Some(_) => {}
            None => {
                let post = MpiServicePost::Addresses { of, reply: MpiServiceReply::NotFound };
                self.post_to_services(post, ranks, effects);
            }
        }
    }

    fn reply_to_requester(&mut self, ticket: MpiRequestId, reply: MpiServiceReply) {
        let Some(pending) = self.requests.pending.remove(&ticket.number) else { return };
        match pending.requester {
            MpiRequester::Pmix { ticket } => {
                self.send_to_pmix(&ToPmixServer::MpiServiceReply { ticket, reply })
            }
            MpiRequester::Pmi { world, slot } => {
                self.send_pmi_reply(world, slot, &format_reply(&pending.request, &reply))
            }
        }
    }

    fn on_spawn_lacks_cores(
        &mut self,
        ticket: MpiRequestId,
        requested: u64,
        spare: u64,
        free: u64,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        if (1..=spare).contains(&requested)
            && let Some(pending) = self.requests.pending.get(&ticket.number)
            && pending.since.elapsed() < SPAWN_CORES_TIMEOUT
        {
            return ranks.set_deadline(
                SPAWN_CORES_POLL_INTERVAL,
                GangDeadline::Spawn(ticket.number),
                effects.timers,
            );
        }
        let why = if self.mpi_mode == NodeMpiHint::WithoutSpawn {
            "the kernel's own file does not call it, so that the job is not prepared for it; give --mpi=native".to_owned()
        } else if requested == 0 || self.mpi_mode == NodeMpiHint::Oversubscribed {
            format!("it can start 1 to {SPAWNED_PROCESSES_MAX} processes, not {requested}")
        } else {
            format!(
                "it needs a core for each process, {requested} in all, and the job has {free} free; give the ranks more \
                 with -c, or let processes share cores with --oversubscribe"
            )
        };
        self.refuse_spawn(ticket, &why, ranks, effects);
    }

    fn refuse_spawn(
        &mut self,
        ticket: MpiRequestId,
        why: &str,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        effects.control.send_notice(format!("{SPAWN_FAILED_NOTICE}: {why}"));
        let is_alone = self.job_size() == 1 && self.spawned.is_empty();
        if let Some(pending) = self.requests.pending.get(&ticket.number)
            && let MpiServiceRequest::MpiSpawnRequest(spawn) = &pending.request
            && spawn.strands_others
            && !is_alone
        {
            return self.fail_job(ranks, effects);
        }
        self.reply_to_requester(ticket, MpiServiceReply::Failed);
    }
}
