//! The daemon's duties as fail-over leader: it pauses without a lease, journals the key files, and hands the leadership
//! over.

use super::authority::{Party, Verb};
use super::journal::Holds;
use super::links::LinkId;
use super::{Daemon, Failed, clock};
use crate::failover::keys::{KEYS, KeyFiles};
use crate::failover::leader::Leader;
use dc_model::Tick;
use dc_model::cluster::ToClient;
use dc_model::cluster::members::{Member, Order};
use dc_net::{JoinRefused, Joined};
use dc_sys::files::shown;
use dcsched_core::failover::{Hearing, Term, Verdict, successors, with_space};
use std::collections::VecDeque;
use std::sync::Arc;
use tracing::{info, warn};

/// A decision to hand the leadership to another member. It ends the event loop.
#[derive(Debug)]
struct HandOver {
    to: String,
    why: &'static str,
}

#[derive(Debug)]
pub(crate) struct Leading {
    leader: Arc<Leader>,
    keys: KeyFiles,
    /// The previous leader, if it was another member.
    previous: Option<String>,
    hearing: Hearing,
    /// When a commit was last requested, since boot.
    beat: Tick,
    /// When a hand-over was last considered, since boot.
    checked: Tick,
    /// Answers to joins that wait until the journal is durable up to a mark.
    joins: VecDeque<(u64, LinkId, Result<Joined, JoinRefused>)>,
    hand_over: Option<HandOver>,
}

impl Leading {
    pub fn new(leader: Arc<Leader>, keys: KeyFiles, previous: Option<String>) -> Self {
        let (hearing, joins) = Default::default();
        Self { leader, keys, previous, hearing, beat: 0, checked: 0, joins, hand_over: None }
    }

    pub(super) fn on_asked_to_end(&self) {
        self.leader.status().is_ending = true;
    }

    pub(super) fn hands_over(&self) -> bool {
        self.hand_over.is_some()
    }

    /// Lets a standby take over at once. The daemon must have stopped acting, and its store must be closed.
    pub(super) fn release(self) -> Result<(), Failed> {
        let to = self.hand_over.as_ref().map(|it| it.to.clone()).unwrap_or_default();
        if let Err(why) = self.leader.commit(Vec::new(), Term::Released { to }) {
            warn!("the leadership is not released: {why}");
        }
        let Some(HandOver { to, why }) = self.hand_over else { return Ok(()) };
        Err(Failed::StepsDown(format!("it hands over to {to}, {why}")))
    }

    /// When the next heartbeat commit is due, since boot.
    fn beat_due(&self) -> Tick {
        self.leader.status().lease.beat_due().max(self.beat + self.leader.timing.beat_ns() / 2)
    }

    pub(super) fn kept_bytes(&self) -> u64 {
        self.leader.status().kept_bytes
    }
}

impl Daemon {
    /// Blocks while another member could have taken over. Called before anything leaves the process.
    pub(super) fn hold_lease(&mut self) -> Result<(), Failed> {
        let Some(leading) = &mut self.leading else { return Ok(()) };
        let now = clock::since_boot();
        let holds = {
            let status = &mut *leading.leader.status();
            status.has_begun = true;
            status.lease.holds(now)
        };
        if !holds || leading.beat_due() <= now {
            leading.beat = now;
            self.journal.beat();
        }
        leading.leader.wait_for_lease().map_err(Failed::StepsDown)?;
        if !holds {
            warn!(
                "was paused for {} ms until etcd confirmed a commit",
                (clock::since_boot() - now) / 1_000_000
            );
        }
        Ok(())
    }

    /// When [`Daemon::ensure_leader_lease`] must next be called, as a scheduler tick.
    pub(super) fn beat_due(&self) -> Option<Tick> {
        let due = self.leading.as_ref()?.beat_due();
        Some(clock::now() + due.saturating_sub(clock::since_boot()))
    }

    /// Hands the leadership over if this host's disk is full or most nodes are silent.
    pub(super) fn check_fitness(&mut self) {
        let Some(leading) = self.leading.as_mut().filter(|it| !it.hands_over()) else { return };
        let (timing, since_boot) = (leading.leader.timing, clock::since_boot());
        if since_boot < leading.checked + timing.beat_ns() / 2 {
            return;
        }
        leading.checked = since_boot;
        if self.journal.is_full()
            && let Some(next) = with_space(&leading.leader.status().members, timing)
        {
            leading.hand_over = Some(HandOver { to: next.name.clone(), why: "since its own disk is full" });
        } else if self.journal.holds() != Holds::All {
            self.check_hearing();
        }
    }

    fn check_hearing(&mut self) {
        let Some(leading) = &mut self.leading else { return };
        let (timing, since_boot, now) = (leading.leader.timing, clock::since_boot(), clock::now());
        let (mut heard, mut silent) = (0, 0);
        // A node that has closed its connection could reach this host.
        for at in self.core.nodes().filter_map(|node| node.heartbeats().1) {
            let is_silent = Hearing::is_silent(timing, now.saturating_sub(at), true);
            *(if is_silent { &mut silent } else { &mut heard }) += 1;
        }
        if Hearing::is_silent(timing, now.saturating_sub(self.journal.start().run), false) {
            silent += self.core.expected().iter().filter(|node| !self.by_node.contains_key(node)).count();
        }
        let status = &mut *leading.leader.status();
        let ready = successors(&status.members, timing).into_iter().map(|it| it.name.as_str());
        match leading.hearing.on_count(since_boot, timing, (heard, silent), &status.deaf, ready) {
            Verdict::Stay => {}
            Verdict::Forgive => status.deaf.clear(),
            Verdict::HandOver(to) => {
                if !status.deaf.contains(&status.head.member) {
                    status.deaf.push(status.head.member.clone());
                }
                leading.hand_over = Some(HandOver { to, why: "since most nodes are silent" });
            }
        }
    }

    /// Journals changes of the files of peers and tokens.
    pub(super) fn share_keys(&mut self) -> Result<(), Failed> {
        let payloads = self.leading.as_mut().map(|it| it.keys.changes()).unwrap_or_default();
        payloads.into_iter().try_for_each(|payload| self.note((KEYS, payload)))
    }

    /// Replies to a key change once every later leader would have the change.
    pub(super) fn answer_with_keys(&mut self, link: LinkId, answer: &ToClient) -> Result<(), Failed> {
        self.share_keys()?;
        if self.leading.is_some() {
            self.answer_durably(link, answer)
        } else {
            self.send_client(link, answer)
        }
        Ok(())
    }

    /// Replies to a join once every later leader would have the new key.
    pub(super) fn answer_join(
        &mut self,
        link: LinkId,
        answer: Result<Joined, JoinRefused>,
    ) -> Result<(), Failed> {
        self.share_keys()?;
        match &mut self.leading {
            Some(leading) => leading.joins.push_back((self.journal.mark(), link, answer)),
            None => self.send_join(link, &answer),
        }
        self.send_joins();
        Ok(())
    }

    pub(super) fn send_joins(&mut self) {
        while let Some(joins) = self.leading.as_mut().map(|it| &mut it.joins)
            && joins.front().is_some_and(|(mark, ..)| self.journal.is_durable(*mark))
            && let Some((_, link, answer)) = joins.pop_front()
        {
            self.send_join(link, &answer);
        }
    }

    fn send_join(&mut self, link: LinkId, answer: &Result<Joined, JoinRefused>) {
        if let Some(it) = self.links.get_mut(link) {
            it.conn.session().answer_join(answer.as_ref().map_err(|refused| *refused));
        }
    }

    /// The fail-over members. Empty without fail-over, and until etcd has been read.
    pub(super) fn members(&self) -> Vec<Member> {
        self.leading.as_ref().map(|it| it.leader.status().members.clone()).unwrap_or_default()
    }

    /// The previous leader, if it was another member.
    pub(super) fn took_over_from(&self) -> Option<&str> {
        self.leading.as_ref()?.previous.as_deref()
    }

    /// Why new jobs are refused, if a lagging standby has filled the etcd log.
    pub(super) fn log_is_full(&self) -> Option<String> {
        self.leading.as_ref()?.leader.status().blocked_by.as_deref().map(crate::failover::blocked_text)
    }

    pub(super) fn on_failover(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        order: Order,
    ) -> Result<(), Failed> {
        let verb = if order == Order::List { Verb::Look } else { Verb::Lead };
        if !self.may(link, party, request, verb, None) {
            return Ok(());
        }
        if self.leading.is_none() {
            self.refuse(link, request, "this cluster has a single scheduler: see dc-failover(7)");
            return Ok(());
        }
        let members = self.members();
        match order {
            Order::List => self.send_client(link, &ToClient::Members { request, members }),
            Order::ShareKeys => {
                self.answer_with_keys(link, &ToClient::Text { request, text: String::new() })?
            }
            Order::HandOver { to } => match self.hand_over(&members, &to) {
                Ok(text) => {
                    info!(uid = party.uid(), "hand-over to {text}");
                    self.send_client(link, &ToClient::Text { request, text });
                }
                Err(why) => self.refuse(link, request, &why),
            },
        }
        Ok(())
    }

    /// Starts a hand-over to `to`, or to any ready standby if it is empty. Returns the next leader's name.
    fn hand_over(&mut self, members: &[Member], to: &str) -> Result<String, String> {
        let Some(leading) = &mut self.leading else { return Ok(String::new()) };
        let named = members.iter().find(|it| it.name == to);
        if named.is_some_and(|it| it.is_leader) {
            return Ok(to.to_owned());
        }
        let ready = successors(members, leading.leader.timing);
        let Some(next) = ready.iter().find(|it| to.is_empty() || it.name == to) else {
            return Err(match named {
                Some(_) => format!("{to} is lost or has not caught up: see dcctl members"),
                None if to.is_empty() => "no standby has caught up: see dcctl members".to_owned(),
                None => format!("no member is called {}: see dcctl members", shown(to)),
            });
        };
        leading.hand_over = Some(HandOver { to: next.name.clone(), why: "as an operator has asked" });
        Ok(next.name.clone())
    }
}
