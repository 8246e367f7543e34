//! The index by which jobs are ordered. The jobs of one user in one account, queue and [`SubqueueClass`] form a
//! *subqueue*, ordered by job number. Only the heads of subqueues are kept sorted, so the length of a subqueue costs
//! others nothing.
//!
//! The index is derived state: other code marks a job as changed, and [`Cluster::update_queue_index`] reads it again.

use super::extent::Extent;
use super::features::Crowded;
use super::gate::Gate;
use super::keep::Reservation;
use super::licenses::Licensing;
use super::limits::{Load, Scope, Tally};
use super::policy::{Calendar, Policy, SECOND_NS};
use super::priority::{FRONT_JOBS, Rank};
use super::share::Payer;
use super::{Action, Cluster, JobId};
use dc_model::Tick;
use dc_model::cluster::Wants;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// After this many jobs got nothing, a pass leaves each subqueue at its first job that gets nothing.
pub(super) const PASSED_OVER_MAX: usize = 256;

/// Jobs and allocations that could use more cores.
#[derive(Default, Debug)]
pub(super) struct Hungry {
    all: BTreeSet<JobId>,
    touched: Vec<JobId>,
}

impl Hungry {
    pub fn insert(&mut self, id: JobId) {
        self.all.insert(id);
        self.touch(id);
    }

    pub fn remove(&mut self, id: &JobId) {
        self.all.remove(id);
        self.touch(*id);
    }

    pub fn contains(&self, id: &JobId) -> bool {
        self.all.contains(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &JobId> {
        self.all.iter()
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Marks a job whose cores or state may have changed.
    pub fn touch(&mut self, id: JobId) {
        if self.touched.last() != Some(&id) {
            self.touched.push(id);
        }
    }
}

/// The QOS, reservation and licenses of a subqueue's jobs, as indices in the policy.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Class {
    pub qos: Option<usize>,
    pub reservation: Option<usize>,
    pub licenses: Vec<usize>,
}

#[derive(Debug)]
pub(super) struct Line {
    /// Index in [`QueueIndex::associations`].
    pub payer: usize,
    pub queue: usize,
    /// An operator's addition to the priority. Such jobs have their own subqueue, so that they overtake their user's
    /// other jobs.
    pub boost: u32,
    pub class: Class,
    /// Indices in [`QueueIndex::limit_counters`] of the limits that the subqueue's jobs count against.
    pub tallies: Vec<usize>,
    /// Index of the limit counter for jobs in another job's allocation.
    pub step_tally: usize,
    pub hungry: BTreeSet<JobId>,
    /// The subqueue's entry in [`QueueIndex::heads`].
    pub head: Option<Rank>,
    /// Since when the subqueue's first job has been first and without cores.
    pub head_since: Tick,
    /// The last [`AGING_JOBS_MAX`] times at which one of the subqueue's jobs got cores, the latest first.
    pub served: VecDeque<Tick>,
}

/// Where a job waits for cores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    Nowhere,
    /// The job first waits for a release, a start time or other jobs.
    HeldBack,
    Line,
    Allocation(JobId),
}

/// An unfinished job as the queue index counts it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub line: usize,
    pub load: Load,
    /// When the job last got cores or ceased to be held back; 0 if never.
    pub since: Tick,
    is_step: bool,
    /// Whether the job is pending in the subqueues of several queues; `None` if it names only one queue.
    is_undecided: Option<bool>,
    place: Place,
}

#[derive(Default, Debug)]
pub(super) struct Order {
    pub policy: Policy,
    pub calendar: Calendar,
    pub now: Tick,
    /// Cached size of each queue; cleared when nodes change.
    pub extents: OnceCell<Vec<Extent>>,
    pub members: BTreeMap<JobId, Member>,
    pub lines: Vec<Line>,
    /// The further subqueues of multi-queue jobs that have not started yet.
    other_lines: BTreeMap<JobId, Vec<usize>>,
    /// Subqueue indices by association, queue, boost and class.
    line_index: BTreeMap<(usize, usize, u32, Class), usize>,
    pub payers: Vec<Payer>,
    /// Association indices by account and user.
    pub payer_index: BTreeMap<(usize, u32), usize>,
    pub tallies: Vec<Tally>,
    pub tally_index: BTreeMap<Scope, usize>,
    pub heads: BTreeSet<Rank>,
    /// Allocations, and the jobs in them that could use more cores.
    pub inside: BTreeSet<(JobId, JobId)>,
    /// Running allocations that wait for a node in place of a lost one. A pass drops those that no longer wait.
    pub short_allocations: BTreeSet<JobId>,
    /// Jobs that hold cores of the cluster.
    pub holders: BTreeSet<JobId>,
    /// Core-ms of each account with its descendants: with decay, and in total.
    pub used: Vec<(u64, u64)>,
    /// When shares and priorities were computed; `None`: they are out of date.
    pub refreshed: Option<Tick>,
    /// Eligibility of the job that is being scheduled.
    pub gate: Option<Gate>,
    /// The job being scheduled, and the term of its `[a|b]` constraint that is being tried.
    pub choice: Option<(JobId, usize)>,
    pub licensing: Licensing,
    /// Sets of nodes in which the latest pass found no free core.
    pub crowded: Vec<Crowded>,
    /// Operators' reservations, and the jobs that run in them.
    pub in_reservations: BTreeSet<(usize, JobId)>,
    pub reservations: Vec<Reservation>,
    /// During a pass: the backfill reservations of the previous pass.
    pub reserved_before: Vec<Reservation>,
    next_tick: Tick,
    /// When a pass is due although nothing has happened.
    pub next_pass: Tick,
}

impl Order {
    pub fn due(&self) -> Option<Tick> {
        if self.heads.is_empty() {
            return (!self.holders.is_empty()).then_some(self.next_tick);
        }
        Some(self.next_tick.min(self.next_pass))
    }

    pub fn line_of(&self, id: JobId) -> Option<&Line> {
        self.members.get(&id).map(|member| &self.lines[member.line])
    }

    pub fn other_lines(&self, id: JobId) -> &[usize] {
        self.other_lines.get(&id).map_or(&[], |lines| lines)
    }

    /// A job's subqueue in each of its queues.
    pub fn lines_of(&self, id: JobId) -> impl Iterator<Item = &Line> {
        self.line_of(id).into_iter().chain(self.other_lines(id).iter().map(|line| &self.lines[*line]))
    }

    /// Finds or creates a subqueue. An unknown queue stands for the first, an unknown account for the root.
    pub fn line(&mut self, uid: u32, wants: &Wants) -> usize {
        self.line_in(self.policy.queue(&wants.ticket.queue).unwrap_or(0), uid, wants)
    }

    fn line_in(&mut self, queue: usize, uid: u32, wants: &Wants) -> usize {
        let (account, boost) = (self.policy.account(&wants.ticket.account).unwrap_or(0), wants.priority);
        let (payer, asked) = (self.payer(account, uid), wants.policy());
        let mut licenses: Vec<_> = self.policy.licenses_of(asked).map(|(license, _)| license).collect();
        licenses.sort_unstable();
        let (qos, reservation) = (self.policy.qos_of(asked), self.policy.reservation_of(asked));
        let key = (payer, queue, boost, Class { qos, reservation, licenses });
        if let Some(line) = self.line_index.get(&key) {
            return *line;
        }
        let mut scopes = vec![Scope::User(uid), Scope::UserIn(queue, uid), Scope::AccountIn(queue, account)];
        scopes.extend(self.policy.lineage(account).map(Scope::Account));
        scopes.extend(qos.into_iter().flat_map(|qos| [Scope::UserInQos(qos, uid), Scope::Qos(qos)]));
        scopes.extend(reservation.map(Scope::Reservation));
        let line = Line {
            payer,
            queue,
            boost,
            class: key.3.clone(),
            tallies: scopes.into_iter().map(|scope| self.tally(scope)).collect(),
            step_tally: self.tally(Scope::Steps(uid)),
            hungry: BTreeSet::new(),
            head: None,
            head_since: 0,
            served: VecDeque::new(),
        };
        self.lines.push(line);
        self.line_index.insert(key, self.lines.len() - 1);
        self.lines.len() - 1
    }

    fn recount(&mut self, id: JobId, old: &Member, load: Load) {
        for other in self.other_lines.get(&id).into_iter().flatten() {
            let own = &self.lines[old.line].tallies;
            for tally in self.lines[*other].tallies.iter().filter(|tally| !own.contains(tally)) {
                self.tallies[*tally].load.replace(old.load, load);
            }
        }
        let line = &mut self.lines[old.line];
        match line.class.reservation.filter(|_| load.runs != old.load.runs) {
            Some(at) if load.runs == 0 => _ = self.in_reservations.remove(&(at, id)),
            Some(at) if old.load.runs == 0 => _ = self.in_reservations.insert((at, id)),
            _ => {}
        }
        for tally in if old.is_step { std::slice::from_ref(&line.step_tally) } else { &line.tallies } {
            self.tallies[*tally].load.replace(old.load, load);
        }
        self.payers[line.payer].recount(self.now, old.load, load);
        if load.cores > old.load.cores {
            line.served.truncate(FRONT_JOBS - 1);
            line.served.push_front(self.now);
            self.holders.insert(id);
        } else if load.cores == 0 {
            self.holders.remove(&id);
        }
    }

    fn shift(&mut self, id: JobId, old: &Member, place: Place) {
        for other in self.other_lines.get(&id).into_iter().flatten() {
            let hungry = &mut self.lines[*other].hungry;
            _ = if place == Place::Line { hungry.insert(id) } else { hungry.remove(&id) };
        }
        let hungry = &mut self.lines[old.line].hungry;
        match old.place {
            Place::Nowhere | Place::HeldBack => false,
            Place::Line => hungry.remove(&id),
            Place::Allocation(allocation) => self.inside.remove(&(allocation, id)),
        };
        match place {
            Place::Nowhere | Place::HeldBack => false,
            Place::Line => hungry.insert(id),
            Place::Allocation(allocation) => self.inside.insert((allocation, id)),
        };
    }
}

impl Cluster {
    /// Applies a site's policy and calendar. The index is rebuilt if the policy has changed.
    pub(super) fn on_policy(&mut self, policy: Policy, calendar: Calendar, out: &mut Vec<Action>) {
        if policy != self.order.policy {
            self.save_all_usage(out);
            self.hungry.touched.extend(self.order.members.keys());
            self.preemption.set_policy(&policy);
            let short_allocations = std::mem::take(&mut self.order.short_allocations);
            self.order = Order { policy, now: self.order.now, short_allocations, ..Order::default() };
            self.take_up_order(out);
            for id in self.order.members.keys().copied().collect::<Vec<_>>() {
                if self.lost_admission(id).is_some() {
                    self.hold_back(id);
                }
                self.look_again(id);
            }
        }
        (self.order.calendar, self.order.next_pass) = (calendar, 0);
    }

    /// Builds the index. The heads of subqueues keep their waiting time since submission.
    pub(super) fn take_up_order(&mut self, out: &mut Vec<Action>) {
        self.load_usage();
        self.settle(out);
        for line in 0..self.order.lines.len() {
            let Some(head) = self.order.lines[line].head else { continue };
            self.order.lines[line].head_since = self.eligible_since(head.id);
        }
        self.order.refreshed = None;
    }

    /// Advances the index's clock, before an event is handled.
    pub(super) fn advance(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.order.now = now;
        if now >= self.order.next_tick {
            self.order.next_tick = now.saturating_add(self.order.policy.tick_ns);
            self.save_all_usage(out);
            self.is_dirty = true;
        }
        self.refresh();
    }

    /// Recomputes fair shares and the order of subqueue heads, at most once a second.
    pub(super) fn refresh(&mut self) {
        let now = self.order.now;
        if now >= self.order.next_pass {
            self.order.next_pass = self.order.calendar.next_opening(now).unwrap_or(Tick::MAX);
            self.is_dirty = true;
        }
        if self.order.refreshed.is_some_and(|at| now.saturating_sub(at) < SECOND_NS) {
            return;
        }
        self.order.refreshed = Some(now);
        self.order.compute_shares();
        for head in std::mem::take(&mut self.order.heads) {
            self.rank_head(head.line);
        }
    }

    fn rank_head(&mut self, line: usize) {
        let head = self.order.lines[line].hungry.first().and_then(|id| self.rank_in(*id, line));
        if let Some(old) = std::mem::replace(&mut self.order.lines[line].head, head) {
            self.order.heads.remove(&old);
        }
        self.order.heads.extend(head);
    }

    /// Brings the index up to date with all jobs that are marked as changed.
    pub(super) fn settle(&mut self, out: &mut Vec<Action>) {
        while let Some(id) = self.hungry.touched.pop() {
            self.settle_job(id, out);
        }
    }

    fn settle_job(&mut self, id: JobId, out: &mut Vec<Action>) {
        let mut known = self.order.members.get(&id).copied();
        if let Some(old) =
            known.filter(|old| old.is_undecided.is_some_and(|was| was != self.is_undecided(id)))
        {
            self.update_member(id, old, Load::default(), Place::Nowhere, out);
            known = self.new_member(id).map(|new| Member { since: old.since, ..new });
        }
        let Some(old) = known.or_else(|| self.new_member(id)) else { return };
        let load = self.load_of(id);
        let place = match self.hungry.all.contains(&id) && load.jobs > 0 {
            false if load.jobs > 0 && self.jobs.get(&id).is_some_and(|live| live.is_held_back) => {
                Place::HeldBack
            }
            false => Place::Nowhere,
            true => {
                self.allocation_of(id).filter(|_| self.is_inside(id)).map_or(Place::Line, Place::Allocation)
            }
        };
        if (load, place) != (old.load, old.place) {
            self.update_member(id, old, load, place, out);
        }
    }

    /// Removes a job from the index. The next [`Cluster::update_queue_index`] adds it again by its scheduling info.
    pub(super) fn leave_line(&mut self, id: JobId, out: &mut Vec<Action>) {
        if let Some(old) = self.order.members.get(&id).copied() {
            self.update_member(id, old, Load::default(), Place::Nowhere, out);
        }
        self.hungry.touch(id);
    }

    fn update_member(&mut self, id: JobId, old: Member, load: Load, place: Place, out: &mut Vec<Action>) {
        self.order.recount(id, &old, load);
        self.order.shift(id, &old, place);
        if load.runs != old.load.runs && !self.order.lines[old.line].class.licenses.is_empty() {
            self.count_licenses(id, load.runs);
        }
        if load.jobs > 0 {
            let waits_anew = load.cores > old.load.cores || old.place == Place::HeldBack;
            let since = if waits_anew { self.order.now } else { old.since };
            self.order.members.insert(id, Member { load, place, since, ..old });
        } else {
            self.order.members.remove(&id);
            self.save_usage(self.order.lines[old.line].payer, out);
        }
        for at in [old.line].into_iter().chain(self.order.other_lines(id).to_vec()) {
            let line = &mut self.order.lines[at];
            // No pass reaches the end of a long subqueue.
            let is_far = line.hungry.len() > 2 * PASSED_OVER_MAX && line.hungry.last() == Some(&id);
            // A job that leaves the subqueue without cores may have held others back.
            self.is_dirty |= place != old.place && !is_far && (place != Place::Nowhere || load.cores == 0);
            let (first, head) = (line.hungry.first().copied(), line.head.map(|head| head.id));
            if first != head || (first == Some(id) && load.cores != old.load.cores) {
                line.head_since = self.order.now;
                self.rank_head(at);
            }
        }
        if load.jobs == 0 {
            self.order.other_lines.remove(&id);
        }
    }

    fn new_member(&mut self, id: JobId) -> Option<Member> {
        let mut is_undecided = None;
        let (line, is_step) = match self.durable.jobs.get(&id) {
            Some(kept) => {
                is_undecided = (!kept.wants.policy().queues.is_empty()).then(|| self.is_undecided(id));
                let queues = is_undecided.map(|_| self.open_queues(id)).unwrap_or_default().into_iter();
                let mut lines = queues.map(|queue| self.order.line_in(queue, kept.uid, &kept.wants));
                let (first, others) = (lines.next(), lines.collect::<Vec<_>>());
                self.order.other_lines.extend((!others.is_empty()).then_some((id, others)));
                let is_step = self.allocation_of(id).is_some_and(|it| it != id);
                (first.unwrap_or_else(|| self.order.line(kept.uid, &kept.wants)), is_step)
            }
            None => (self.order.line(self.durable.allocations.get(&id)?.uid, &Wants::default()), false),
        };
        Some(Member { line, load: Load::default(), since: 0, is_step, is_undecided, place: Place::Nowhere })
    }

    /// A job's load. Cores within an allocation count for the allocation alone.
    fn load_of(&self, id: JobId) -> Load {
        let kept = self.durable.jobs.get(&id);
        let cores = match self.jobs.get(&id).filter(|live| live.ended.is_none()) {
            _ if self.allocations.contains_key(&id) => self.held(id).map(|(_, cores)| cores).sum(),
            None => return Load::default(),
            Some(_) if kept.is_some_and(|kept| kept.wants.allocation.is_some()) => 0,
            Some(live) => live.parts.cores(),
        };
        let stored = kept.map_or_else(Load::default, |kept| Load::of(&kept.wants, kept.record.len()));
        let holds = cores > 0 || self.allocations.contains_key(&id);
        let (gpus, runs) = if holds { (self.gpus_held(id), self.runs_held(id)) } else { (0, 0) };
        Load { jobs: 1, cores: cores.into(), gpus, runs, ..stored }
    }
}
