//! Exchanges of data between a gang's nodes: each node contributes bytes, and gets those of all.

use super::NativeGang;
use crate::checkpoint::safe_sets::{SAFE_SET_FENCE_GROUP, SafeSetContribution};
use crate::gang::fences::oversized_fence_notice;
use crate::gang::ranks::{GangRanks, GangStage};
use crate::gang::torch::TORCH_FENCE_GROUP;
use crate::gang::{GangAction, GangEffects, launcher_failure};
use crate::helper_events::PickedCheckpointSet;
use crate::pmix::protocol::{MpiServiceReply, ToPmixServer};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::wire::MpiFence;
use dc_model::{Attempt, Outcome, Restart};
use std::collections::BTreeMap;

/// The fence group number that a gang's nodes use for their exchanges about restart files.
const RESTART_FILES_FENCE_GROUP: u64 = u64::MAX - 2;

/// What waits for the answer to an exchange of data between a gang's nodes.
#[derive(Debug)]
pub(super) enum ExchangeWaiter {
    /// The choice of checkpoints, with the sets on this node.
    CheckpointSets(Vec<PickedCheckpointSet>),
    Pmi {
        world: u32,
        group: u64,
    },
    Pmix {
        ticket: u32,
    },
    ServiceRound,
    SafeSet,
    RestartFiles,
    Torch,
}

impl NativeGang {
    /// Starts an all-gather of bytes between the nodes of a group, this one included. The waiter gets the bytes of all.
    pub(super) fn start_exchange(
        &mut self,
        waiter: ExchangeWaiter,
        group: u64,
        nodes: u32,
        bytes: Vec<u8>,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        if nodes <= 1 {
            return self.on_exchange_complete(waiter, &bytes, ranks, effects);
        }
        self.waiters.insert(group, waiter);
        self.start_fence(group, nodes, bytes, ranks, effects);
    }

    fn start_fence(
        &self,
        group: u64,
        nodes: u32,
        bytes: Vec<u8>,
        ranks: &GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        if bytes.len() > MpiFence::NODE_BYTES_MAX {
            effects.control.send_notice(oversized_fence_notice(MpiFence::NODE_BYTES_MAX, " on one node"));
            return ranks.kill_all(effects);
        }
        let id = effects.fences.start_fence(self.attempt, group, nodes, bytes);
        ranks.send_fence_contribution(id, effects);
    }

    pub(in crate::gang) fn on_fenced(
        &mut self,
        fence: &MpiFence,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        if let Some(waiter) = self.waiters.remove(&fence.id.group) {
            self.on_exchange_complete(waiter, &fence.bytes, ranks, effects);
        }
    }

    fn on_exchange_complete(
        &mut self,
        waiter: ExchangeWaiter,
        bytes: &[u8],
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        match waiter {
            ExchangeWaiter::CheckpointSets(sets) => {
                let counts = count_nodes_per_set(bytes).unwrap_or_default();
                let common =
                    sets.into_iter().find(|(restart, _)| counts.get(restart) == Some(&self.node_count));
                effects.choose_checkpoint_set(common);
            }
            ExchangeWaiter::Pmi { world: number, group } => {
                let mut actions = Vec::new();
                if let Some(world) = self.worlds.get_mut(&number)
                    && let Err(error) = world.pmi_server.on_fenced(group, bytes, &mut actions)
                {
                    return self.on_bad_exchange(error, ranks, effects);
                }
                self.perform_pmi_actions(number, actions, ranks, effects);
            }
            ExchangeWaiter::Pmix { ticket } => {
                let reply = MpiServiceReply::Done(bytes.to_vec());
                self.send_to_pmix(&ToPmixServer::MpiServiceReply { ticket, reply });
            }
            ExchangeWaiter::ServiceRound => self.on_service_round_complete(bytes, ranks, effects),
            ExchangeWaiter::RestartFiles => {
                effects.actions.push(GangAction::RestartFilesExchanged(bytes.to_vec()))
            }
            ExchangeWaiter::Torch => self.finish_torch_rendezvous(bytes, ranks, effects),
            ExchangeWaiter::SafeSet => match SafeSetContribution::decode_all(bytes) {
                Ok(parts) => effects.job.pruner.on_safe_set_contributions(parts),
                Err(error) => self.on_bad_exchange(error, ranks, effects),
            },
        }
    }

    pub(super) fn on_bad_exchange(
        &mut self,
        error: DecodeError,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        effects.control.send_notice(format!("another node's message about its MPI ranks {error}"));
        self.fail_job(ranks, effects);
    }

    /// Tells the other nodes which checkpoint sets this one has.
    pub(in crate::gang) fn offer_restart_sets(
        &mut self,
        sets: Vec<PickedCheckpointSet>,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let mut writer = ByteWriter::new();
        writer.u32(sets.len() as u32);
        for (restart, _) in &sets {
            writer.u32(restart.attempt.0);
            writer.u64(restart.step);
        }
        let waiter = ExchangeWaiter::CheckpointSets(sets);
        self.start_exchange(waiter, MpiFence::ALL_RANKS_GROUP, self.node_count, writer.bytes, ranks, effects);
    }

    pub(in crate::gang) fn exchange_restart_files(
        &mut self,
        bytes: Vec<u8>,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let waiter = ExchangeWaiter::RestartFiles;
        self.start_exchange(waiter, RESTART_FILES_FENCE_GROUP, self.node_count, bytes, ranks, effects);
    }

    /// Sends this node's contribution to the agreement on the safe checkpoint set, even if it is the gang's only node:
    /// its dcd holds it back until it has made copies.
    pub(in crate::gang) fn exchange_safe_set(
        &mut self,
        part: &SafeSetContribution,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        self.waiters.insert(SAFE_SET_FENCE_GROUP, ExchangeWaiter::SafeSet);
        self.start_fence(SAFE_SET_FENCE_GROUP, self.node_count, part.encode(), ranks, effects);
    }

    /// Begins the exchange of rank 0's address and port, for a gang of `--mpi=torch` that assembles.
    pub(in crate::gang) fn start_torch_rendezvous(
        &mut self,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) -> Result<(), Outcome> {
        let has_rank_0 = self.job_pmi_server().slot_of_rank(0).is_some();
        let Some(torch) = &mut self.torch else { return Ok(()) };
        let offer = torch.offer(has_rank_0).map_err(launcher_failure)?;
        self.start_exchange(ExchangeWaiter::Torch, TORCH_FENCE_GROUP, self.node_count, offer, ranks, effects);
        Ok(())
    }

    /// Starts the ranks once all nodes have answered, unless the gang was stopped meanwhile.
    fn finish_torch_rendezvous(
        &mut self,
        offers: &[u8],
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let Some(torch) = &mut self.torch else { return };
        if ranks.stage != GangStage::Assembling {
            return;
        }
        match torch.on_exchanged(offers) {
            Ok(()) => ranks.on_assembled(effects),
            Err(error) => self.on_bad_exchange(error, ranks, effects),
        }
    }
}

/// How many nodes have each set of checkpoints, from the combined answers of all nodes.
fn count_nodes_per_set(bytes: &[u8]) -> Result<BTreeMap<Restart, u32>, DecodeError> {
    let mut reader = ByteReader::new(bytes);
    let mut nodes = BTreeMap::new();
    while !reader.rest().is_empty() {
        for _ in 0..reader.count(12)? {
            let restart = Restart { attempt: Attempt(reader.u32()?), step: reader.u64()? };
            *nodes.entry(restart).or_default() += 1;
        }
    }
    Ok(nodes)
}
