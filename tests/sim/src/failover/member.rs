//! A simulated fail-over member: the core's rules, driven as dcsched drives them, on a clock of its own.

use super::etcd::{Answer, Records, Request};
use super::{Plant, TIMING};
use dc_model::Tick;
use dcsched_core::failover::{Fault, Head, Hearing, Lease, Own, Point, Position, Span, Standby, Step, Term};

/// A request with the time of its first try, and the number and the time of its latest.
pub struct Asked {
    pub request: Request,
    first_sent: Tick,
    pub number: u64,
    sent: Tick,
}

pub struct Leading {
    pub head: Head,
    pub lease: Lease,
    pub hearing: Hearing,
    pub deaf: Vec<String>,
    /// The successor, once the leader has stopped acting.
    pub hands_over_to: Option<String>,
    /// Submissions for the next commit.
    pub waiting: Records,
}

pub enum Role {
    Down,
    Standby { rules: Standby, read_due: Tick },
    Leader(Box<Leading>),
}

pub struct Member {
    pub name: String,
    pub role: Role,
    pub asked: Option<Asked>,
    /// The member's disk: its records; `journal_end` is where they end.
    pub journal: Records,
    pub has: Point,
    pub run: u64,
    pub is_member: bool,
    /// The speed of the member's clock, in thousandths.
    pub speed: u64,
}

impl Member {
    pub fn now(&self, real: Tick) -> Tick {
        real / 1000 * self.speed
    }

    /// Makes the member a standby, as after a start or a step down.
    pub fn begin(&mut self, run: u64) {
        self.role = Role::Standby { rules: Standby::new(self.name.clone(), run, TIMING), read_due: 0 };
        self.asked = None;
    }

    fn own(&self) -> Own {
        Own { cluster: [1; 16], at: self.has.at, run: self.run, is_member: self.is_member }
    }

    fn ask(&mut self, now: Tick, request: Request) {
        self.asked = Some(Asked { request, first_sent: now, number: 0, sent: now });
    }

    /// The request to send, if any; `number` is new. A request without an answer is repeated, then abandoned.
    pub fn next_request(&mut self, now: Tick, number: u64) -> Option<Request> {
        if self.asked.as_ref().is_some_and(|it| now - it.first_sent > TIMING.takeover_ns) {
            match self.role {
                Role::Leader(_) => self.begin(number),
                _ => self.asked = None,
            }
        }
        match &mut self.role {
            _ if self.asked.is_some() => {}
            Role::Standby { read_due, .. } if *read_due <= now => {
                self.ask(now, Request::Read { after: self.has.at.record });
            }
            Role::Leader(it)
                if !it.waiting.is_empty() || it.hands_over_to.is_some() || it.lease.beat_due() <= now =>
            {
                let records = std::mem::take(&mut it.waiting);
                let term = it.hands_over_to.clone().map_or(Term::Held, |to| Term::Released { to });
                let count = records.len() as u64;
                let tick = it.head.end.tick + now.saturating_sub(it.lease.beat_due() - TIMING.beat_ns());
                let new = Head { term, deaf: it.deaf.clone(), ..it.head.after(count, count, tick) };
                let entry = (count > 0).then_some((Span::of(Some(&it.head), it.head.end.at, &new), records));
                let old = Some(Box::new(it.head.clone()));
                self.ask(now, Request::Swap { old, new: Box::new(new), entry });
            }
            _ => {}
        }
        let asked =
            self.asked.as_mut().filter(|it| it.number == 0 || now - it.sent > TIMING.takeover_ns / 4)?;
        (asked.number, asked.sent) = (number, now);
        Some(asked.request.clone())
    }

    /// Handles the answer to the latest try, and returns the submissions that were stored. `unique` is a new number.
    pub fn on_answer(
        &mut self,
        now: Tick,
        answer: Answer,
        unique: u64,
        plant: Plant,
    ) -> Result<Records, Fault> {
        let Some(Asked { request, first_sent, .. }) = self.asked.take() else { return Ok(Vec::new()) };
        let sent = if plant == Plant::LeaseFromAnswer { now } else { first_sent };
        match (request, answer) {
            (_, Answer::Read { head, entries }) => self.on_read(now, head, entries, unique)?,
            (Request::Swap { new, entry, .. }, Answer::Swapped(true)) => {
                let records = entry.map(|(_, records)| records).unwrap_or_default();
                self.journal.extend(&records);
                (self.has, self.run, self.is_member) = (new.end, new.run, true);
                match &mut self.role {
                    _ if new.term != Term::Held => self.begin(unique),
                    Role::Leader(it) => {
                        it.head = *new;
                        it.lease.on_confirmed(sent);
                        return Ok(records);
                    }
                    role => {
                        let (hearing, hands_over_to, waiting) = Default::default();
                        let (lease, deaf) = (Lease::new(TIMING, sent), new.deaf.clone());
                        *role = Role::Leader(Box::new(Leading {
                            head: *new,
                            lease,
                            hearing,
                            deaf,
                            hands_over_to,
                            waiting,
                        }));
                    }
                }
            }
            _ if matches!(self.role, Role::Leader(_)) => self.begin(unique),
            _ => {}
        }
        Ok(Vec::new())
    }

    fn on_read(
        &mut self,
        now: Tick,
        head: Option<Head>,
        entries: Vec<(Span, Records)>,
        unique: u64,
    ) -> Result<(), Fault> {
        let own = self.own();
        let Role::Standby { rules, read_due } = &mut self.role else { return Ok(()) };
        match rules.on_head(now, head.as_ref(), own) {
            Step::Stop(fault) => return Err(fault),
            Step::Read if entries.is_empty() => return Err(Fault::Gap),
            Step::Read => {
                for (span, records) in entries {
                    let overlap = Standby::overlap(Own { at: self.has.at, run: self.run, ..own }, span)?;
                    self.journal.extend(&records[overlap as usize..]);
                    (self.has, self.run) = (span.end, span.run);
                }
            }
            Step::Wait => {
                *read_due = now + TIMING.poll_ns();
                self.has = head.map_or(self.has, |head| head.end);
            }
            Step::Claim => {
                let Some(new) = rules.claim(own, 1, rules.tick_min(now)) else { return Ok(()) };
                let entry = Some((Span::of(head.as_ref(), own.at, &new), vec![unique]));
                self.ask(now, Request::Swap { old: head.map(Box::new), new: Box::new(new), entry });
            }
        }
        Ok(())
    }

    /// Replaces the member's disk by a backup of another member, which may end inside of a commit.
    pub fn restore(&mut self, (journal, has): (Records, Point), lacking: u64) {
        let at = Position { record: has.at.record - lacking, ..has.at };
        (self.journal, self.has, self.is_member) = (journal, Point { at, ..has }, true);
        self.run = 0;
        self.journal.truncate(at.record as usize);
    }
}
