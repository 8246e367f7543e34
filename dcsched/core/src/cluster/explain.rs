//! Explanations for users: why a job waits, and why a node is in its state.

use super::{Cluster, JobId, NodeId};
use crate::job::JobPhase;
use dc_model::cluster::NodeState;

impl Cluster {
    /// Why a job does not run, or not with more cores; empty where there is nothing to say.
    #[must_use]
    pub fn reason(&self, id: JobId) -> String {
        let (Some(live), Some(kept)) = (self.jobs.get(&id), self.durable.jobs.get(&id)) else {
            return String::new();
        };
        if live.ended.is_some() || !live.parts.is_empty() {
            return String::new();
        }
        if live.is_held_back {
            return self.waits_for(id).unwrap_or_default();
        }
        if live.merge_asked {
            return "waits for its command to merge the results: dcrun --attach".to_owned();
        }
        if self.uncertain.contains(&id) {
            let names: Vec<_> = self
                .expected
                .iter()
                .filter_map(|id| self.durable.nodes.get(id))
                .map(|seen| &*seen.name)
                .collect();
            return format!("waits for nodes to report its running subtasks: {}", names.join(" "));
        }
        if !self.has_space {
            return "the scheduler's disk is full: nothing new is started until there is space".to_owned();
        }
        if let Some(claim) = self.claim_text(id) {
            return claim;
        }
        if let Some(rule) = self.rule_met(id) {
            return rule;
        }
        if self.asleep.contains(&id)
            && self.reservation_text(id).is_none()
            && self.durable.nodes.keys().any(|node| self.is_usable(*node))
            && let Some(first) = self.job_before(id)
        {
            return format!("job {first} and others are before it");
        }
        let appetite = live.appetite();
        if appetite.cores == 0 && live.job.is_some() {
            return self.tasks_wait_for(id).unwrap_or_default();
        }
        let usable: Vec<NodeId> =
            self.durable.nodes.keys().copied().filter(|node| self.is_usable_for(id, *node)).collect();
        if usable.is_empty() {
            return "no node is up".to_owned();
        }
        let held = self.durable.allocations.get(&id).filter(|allocation| allocation.missing() > 0);
        let wants = held.map_or(&kept.wants.nodes, |allocation| &allocation.wants.nodes);
        let is_asked_for = |id: &&NodeId| wants.allows(self.name_of(**id));
        let mut mine: Vec<_> = usable
            .iter()
            .filter(is_asked_for)
            .filter(|node| self.is_in_queue(id, **node) && self.meets_constraint(id, **node))
            .collect();
        if mine.is_empty() {
            return "none of the nodes it wants is up".to_owned();
        }
        mine.retain(|node| !self.cannot_run(**node, id));
        if mine.is_empty()
            && let Some((node, (_, why))) = live.faults().refused_by.first_key_value()
        {
            return format!("{} cannot run it: {why}", self.name_of(*node));
        }
        if let Some(reason) = self.lacks_resources(id, &mine).or_else(|| self.lacks_memory(id, &mine)) {
            return reason + &self.reservation_text(id).unwrap_or_default();
        }
        let has_room =
            |id: &&&NodeId| self.nodes.get(**id).is_some_and(|node| node.cores.free() >= appetite.piece);
        let free = mine.iter().filter(has_room).count();
        let kept = self
            .reservation_text(id)
            .or_else(|| Some(format!("; job {} is before it", self.job_before(id)?)));
        if let Some(allocation) = held {
            let (nodes, cores) = (allocation.missing(), allocation.wants.cores);
            let each = if cores == 0 { "all cores free".to_owned() } else { format!("{cores} free cores") };
            return format!("waits for {nodes} nodes with {each}{}", kept.unwrap_or_default());
        }
        if live.job.as_ref().is_some_and(|job| job.spec().is_gang()) {
            return format!("waits for {} cores at once{}", appetite.cores, kept.unwrap_or_default());
        }
        let needed = wants.nodes_min.min(self.nodes_needed(id));
        if needed as usize > free {
            return format!("waits for {needed} nodes with room, {free} have some");
        }
        if free == 0 {
            return format!("waits for {} free cores on a node", appetite.piece.max(1));
        }
        match self.job_before(id) {
            Some(first) => format!("job {first} is before it"),
            None => "waits for cores".to_owned(),
        }
    }

    /// The pending reason of a job if none of these nodes has enough free memory.
    fn lacks_memory(&self, id: JobId, nodes: &[&NodeId]) -> Option<String> {
        let most = nodes
            .iter()
            .filter_map(|node| self.nodes.get(node))
            .map(|it| it.cores.memory_free_bytes())
            .max()?;
        let bytes = self.memory_asked(id);
        (bytes > most && !self.is_inside(id))
            .then(|| format!("waits for {} of memory on a node", dc_model::size::shown(bytes)))
    }

    /// Describes a job's state, cores and pending reason in several lines.
    #[must_use]
    pub fn explain_job(&self, id: JobId) -> String {
        let Some(live) = self.jobs.get(&id) else { return format!("no job has the number {id}\n") };
        let mut text = match live.state().map(|state| state.phase()) {
            None => format!("job {id} has not begun\n"),
            Some(JobPhase::Ended(status)) => format!("job {id} has ended with status {status}\n"),
            _ => format!("job {id} has {} cores of {} nodes\n", live.parts.cores(), live.parts.nodes()),
        };
        for (number, part) in live.parts.iter() {
            let name = self.durable.nodes.get(&part.node).map_or("?", |seen| &seen.name);
            text += &format!("part {number}: {} cores of {name}\n", part.has().len());
        }
        for (node, (_, why)) in &live.faults().refused_by {
            let name = self.name_of(*node);
            text += &format!(
                "{name} could not run it, and is not asked again before its dcd is started again: {why}\n"
            );
        }
        let appetite = live.appetite();
        if live.ended.is_none() && appetite.cores > 0 {
            text += &format!("it could use {} cores more, {} at least\n", appetite.cores, appetite.piece);
        }
        text.extend(self.explain_order(id));
        text += &self.explain_preemption(id);
        let reason = self.reason(id);
        if !reason.is_empty() {
            text += &format!("{reason}\n");
        }
        text
    }

    /// Describes a node's state, reservations and jobs in several lines.
    #[must_use]
    pub fn explain_node(&self, id: NodeId) -> String {
        let Some(node) = self.node(id) else { return format!("no node has the number {id}\n") };
        let (all, used) = node.cores();
        let mut text =
            format!("{} is {}: {used} of {all} cores are allocated\n", node.name(), node.state.word());
        match node.state {
            NodeState::Up | NodeState::Requested | NodeState::OnDemand => {}
            NodeState::Draining | NodeState::Drained => {
                text += &format!("nothing new starts there: {}\n", node.drained().unwrap_or_default());
            }
            NodeState::Suspect => {
                text += "it is not connected; what runs there goes on until its lease ends\n"
            }
            NodeState::Lost => text += "its lease has ended; what ran there is done again elsewhere\n",
        }
        text += &self.explain_reserved(id);
        for job in node.jobs() {
            if let Some(live) = self.jobs.get(&job) {
                let cores = self.held(job).find(|it| it.0 == id).map_or(live.parts.cores_on(id), |it| it.1);
                text += &format!("job {job} has {cores} cores there\n");
            }
        }
        text
    }
}
