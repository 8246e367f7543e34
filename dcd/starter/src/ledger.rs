//! The log of reliable reports, numbered from 1 and retained until they are acknowledged. When the log is full,
//! launches pause, and notices for the user are dropped and counted.

use dc_model::wire::{FromStarter, Known};
use dc_model::{Attempt, SubtaskId};
use std::collections::{HashMap, VecDeque};
use std::time::Instant;

/// Unacknowledged reports above which nothing more is launched. Attempts that run by then add a few each.
pub const REPORTS_MAX: usize = 32 << 10;

#[derive(Debug)]
struct Kept {
    frame: Vec<u8>,
    ended: Option<Known>,
    /// The end of an attempt that dc did not stop: losing this report would lose work.
    own_end: Option<(FromStarter, Instant)>,
}

impl Kept {
    /// The end report with its age, in whole seconds: a shorter delay is not worth correcting in the accounting.
    fn aged_end(&self) -> Option<FromStarter> {
        self.own_end.clone().map(|(end, since)| end.aged(since.elapsed().as_secs() * 1_000_000_000))
    }
}

#[derive(Default, Debug)]
pub struct Ledger {
    kept: VecDeque<Kept>,
    /// The report number of each attempt's end.
    ends: HashMap<(SubtaskId, Attempt), u64>,
    acked_seq: u64,
    lines_lost: u64,
}

/// An acknowledgement of a report that was never made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NeverTold;

impl Ledger {
    /// Whether this kind of message is retained until it is acknowledged.
    #[must_use]
    pub fn keeps(message: &FromStarter) -> bool {
        matches!(
            message,
            FromStarter::Started { .. }
                | FromStarter::Ended { .. }
                | FromStarter::Rebound { .. }
                | FromStarter::Grouped { .. }
                | FromStarter::Notice { .. }
        )
    }

    /// Appends a report, and returns its frame. `ended` is set if it reports an attempt's end. A notice is dropped
    /// (`None`) when the log is full.
    pub fn keep(&mut self, report: &FromStarter, ended: Option<Known>) -> Option<&[u8]> {
        if matches!(report, FromStarter::Notice { .. }) && self.is_full() {
            self.lines_lost += 1;
            return None;
        }
        let seq = self.next_seq();
        let mut frame = Vec::new();
        FromStarter::Numbered { seq, report: Box::new(report.clone()) }.encode(&mut frame);
        if let Some(known) = &ended {
            self.ends.insert((known.subtask, known.attempt), seq);
        }
        let is_own_end = matches!(report, FromStarter::Ended { stopped: false, .. });
        self.kept.push_back(Kept {
            frame,
            ended,
            own_end: is_own_end.then(|| (report.clone(), Instant::now())),
        });
        self.kept.back().map(|kept| &kept.frame[..])
    }

    /// Whether so many reports are kept that nothing more may be launched.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.kept.len() >= REPORTS_MAX
    }

    /// Whether the log holds the end of an attempt that dc did not stop.
    #[must_use]
    pub fn has_own_end(&self) -> bool {
        self.kept.iter().any(|kept| kept.own_end.is_some())
    }

    pub fn own_ends(&self) -> impl Iterator<Item = FromStarter> {
        self.kept.iter().filter_map(Kept::aged_end)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    #[must_use]
    pub fn next_seq(&self) -> u64 {
        self.acked_seq + self.kept.len() as u64 + 1
    }

    /// The highest acknowledged sequence number.
    #[must_use]
    pub fn acked_seq(&self) -> u64 {
        self.acked_seq
    }

    /// Acknowledges reports up to this number. Returns how many lines were dropped, once that can be
    /// reported.
    pub fn ack(&mut self, seq: u64) -> Result<Option<u64>, NeverTold> {
        if seq >= self.next_seq() {
            return Err(NeverTold);
        }
        while self.acked_seq < seq {
            self.acked_seq += 1;
            if let Some(known) = self.kept.pop_front().and_then(|kept| kept.ended) {
                self.ends.remove(&(known.subtask, known.attempt));
            }
        }
        let can_say = self.lines_lost > 0 && !self.is_full();
        Ok(can_say.then(|| std::mem::take(&mut self.lines_lost)))
    }

    /// The frames of all unacknowledged reports, in order.
    pub fn frames(&self) -> impl Iterator<Item = Vec<u8>> {
        (self.acked_seq + 1..).zip(&self.kept).map(|(seq, kept)| {
            let Some(end) = kept.aged_end() else { return kept.frame.clone() };
            let mut frame = Vec::new();
            FromStarter::Numbered { seq, report: Box::new(end) }.encode(&mut frame);
            frame
        })
    }

    /// The attempts whose end reports are unacknowledged.
    pub fn ended(&self) -> impl Iterator<Item = &Known> {
        self.kept.iter().filter_map(|kept| kept.ended.as_ref())
    }

    /// The frame of an attempt's end report, if it is unacknowledged.
    #[must_use]
    pub fn end_of(&self, subtask: SubtaskId, attempt: Attempt) -> Option<&[u8]> {
        let seq = *self.ends.get(&(subtask, attempt))?;
        let at = usize::try_from(seq - self.acked_seq - 1).ok()?;
        self.kept.get(at).map(|kept| &kept.frame[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::wire::{FrameBuffer, KnownPhase};
    use dc_model::{CpuSet, Rank};

    fn notice(n: usize) -> FromStarter {
        FromStarter::Notice { text: n.to_string() }
    }

    fn known(subtask: u32) -> Known {
        let (subtask, attempt) = (SubtaskId(subtask), Attempt(1));
        Known {
            subtask,
            attempt,
            rank: Rank(0),
            cpus: CpuSet::new(),
            phase: KnownPhase::Ended,
            from: None,
            devices: Vec::new(),
        }
    }

    fn numbers<'a>(frames: impl Iterator<Item = &'a [u8]>) -> Vec<u64> {
        let mut buffer = FrameBuffer::default();
        frames.for_each(|frame| buffer.push(frame));
        let mut seqs = Vec::new();
        while let Some((kind, body)) = buffer.next_frame().unwrap() {
            match FromStarter::decode(kind, body).unwrap() {
                FromStarter::Numbered { seq, .. } => seqs.push(seq),
                other => panic!("{other:?}"),
            }
        }
        seqs
    }

    #[test]
    fn what_is_not_acknowledged_stays_in_order() {
        let mut ledger = Ledger::default();
        assert_eq!((ledger.acked_seq(), ledger.next_seq()), (0, 1));
        for n in 1..=5 {
            ledger.keep(&notice(n), (n == 4).then(|| known(7))).unwrap();
        }
        assert_eq!(ledger.ack(6), Err(NeverTold));
        assert_eq!(ledger.ack(2), Ok(None));
        assert_eq!(ledger.ack(1), Ok(None), "an older word changes nothing");
        assert_eq!(numbers(ledger.frames().collect::<Vec<_>>().iter().map(Vec::as_slice)), [3, 4, 5]);
        assert_eq!(ledger.ended().collect::<Vec<_>>(), [&known(7)]);
        assert_eq!(numbers(ledger.end_of(SubtaskId(7), Attempt(1)).into_iter()), [4]);
        assert_eq!(ledger.ack(5), Ok(None));
        assert!(ledger.is_empty() && ledger.end_of(SubtaskId(7), Attempt(1)).is_none());
        assert_eq!(ledger.next_seq(), 6);
    }

    #[test]
    fn when_too_much_waits_lines_are_counted_and_ends_kept() {
        let mut ledger = Ledger::default();
        for n in 0..REPORTS_MAX {
            assert!(ledger.keep(&notice(n), None).is_some());
        }
        assert!(ledger.is_full());
        assert!(ledger.keep(&notice(0), None).is_none() && ledger.keep(&notice(0), None).is_none());
        assert!(ledger.keep(&FromStarter::Grouped { dir: Vec::new() }, Some(known(1))).is_some());
        assert_eq!(ledger.ack(1), Ok(None), "still full");
        assert_eq!(ledger.ack(2), Ok(Some(2)));
        assert_eq!(ledger.ack(3), Ok(None));
    }
}
