//! The log of reliable reports, numbered from 1 and retained until they are acknowledged. When the log is full,
//! launches pause, and notices for the user are dropped and counted.

use dc_model::wire::{EndReport, FromStarter, StarterAttempt};
use dc_model::{Attempt, SubtaskId};
use std::collections::{HashMap, VecDeque};
use std::time::Instant;

/// The number of unacknowledged reports at which a starter stops launching attempts. Attempts that run by then add a
/// few each.
pub const UNACKED_REPORTS_MAX: usize = 32 << 10;

#[derive(Debug)]
struct UnackedReport {
    frame: Vec<u8>,
    ended: Option<StarterAttempt>,
    /// The report if it is an attempt's end, and when it was made.
    end: Option<(FromStarter, Instant)>,
}

impl UnackedReport {
    /// Whether this is the end of an attempt that dc did not stop. Losing such a report would lose work.
    fn is_natural_end(&self) -> bool {
        matches!(self.end, Some((FromStarter::Ended(EndReport { stopped: false, .. }), _)))
    }

    /// Returns an end report with the time since then added in whole seconds: a shorter delay is not worth correcting
    /// in the accounting.
    fn end_report_with_age(&self) -> Option<FromStarter> {
        self.end.clone().map(|(end, since)| end.with_added_age(since.elapsed().as_secs() * 1_000_000_000))
    }
}

#[derive(Default, Debug)]
pub struct ReportLog {
    unacked: VecDeque<UnackedReport>,
    /// The report number of each attempt's end.
    ends: HashMap<(SubtaskId, Attempt), u64>,
    acked_seq: u64,
    dropped_notices: u64,
}

/// The error for an acknowledgement of a report number that the starter has not used yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AckOutOfRange;

impl ReportLog {
    /// Whether this kind of message is retained until it is acknowledged.
    #[must_use]
    pub fn needs_ack(message: &FromStarter) -> bool {
        matches!(
            message,
            FromStarter::Started { .. }
                | FromStarter::Ended(_)
                | FromStarter::BindingChanged { .. }
                | FromStarter::CgroupCreated { .. }
                | FromStarter::Notice { .. }
        )
    }

    /// Appends a report, and returns its frame. `ended` is set if it reports an attempt's end. A notice is dropped
    /// (`None`) when the log is full.
    pub fn append(&mut self, report: &FromStarter, ended: Option<StarterAttempt>) -> Option<&[u8]> {
        if matches!(report, FromStarter::Notice { .. }) && self.is_full() {
            self.dropped_notices += 1;
            return None;
        }
        let seq = self.next_seq();
        let mut frame = Vec::new();
        FromStarter::Numbered { seq, report: Box::new(report.clone()) }.encode(&mut frame);
        if let Some(known) = &ended {
            self.ends.insert((known.subtask, known.attempt), seq);
        }
        let is_end = matches!(report, FromStarter::Ended(_));
        self.unacked.push_back(UnackedReport {
            frame,
            ended,
            end: if is_end { Some((report.clone(), Instant::now())) } else { None },
        });
        self.unacked.back().map(|kept| &kept.frame[..])
    }

    /// Whether so many reports are kept that nothing more may be launched.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.unacked.len() >= UNACKED_REPORTS_MAX
    }

    /// Whether the log holds the end of an attempt that dc did not stop.
    #[must_use]
    pub fn has_natural_end(&self) -> bool {
        self.unacked.iter().any(UnackedReport::is_natural_end)
    }

    pub fn natural_ends(&self) -> impl Iterator<Item = FromStarter> {
        let natural = self.unacked.iter().filter(|report| report.is_natural_end());
        natural.filter_map(UnackedReport::end_report_with_age)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.unacked.is_empty()
    }

    #[must_use]
    pub fn next_seq(&self) -> u64 {
        self.acked_seq + self.unacked.len() as u64 + 1
    }

    /// The highest acknowledged sequence number.
    #[must_use]
    pub fn acked_seq(&self) -> u64 {
        self.acked_seq
    }

    /// Acknowledges reports up to this number. Returns how many notices were dropped while the log was full, once there
    /// is room to report that.
    pub fn ack(&mut self, seq: u64) -> Result<Option<u64>, AckOutOfRange> {
        if seq >= self.next_seq() {
            return Err(AckOutOfRange);
        }
        while self.acked_seq < seq {
            self.acked_seq += 1;
            if let Some(known) = self.unacked.pop_front().and_then(|report| report.ended) {
                self.ends.remove(&(known.subtask, known.attempt));
            }
        }
        let can_say = self.dropped_notices > 0 && !self.is_full();
        Ok(if can_say { Some(std::mem::take(&mut self.dropped_notices)) } else { None })
    }

    /// The frames of all unacknowledged reports, in order.
    pub fn frames(&self) -> impl Iterator<Item = Vec<u8>> {
        (self.acked_seq + 1..).zip(&self.unacked).map(|(seq, report)| {
            let Some(end) = report.end_report_with_age() else { return report.frame.clone() };
            let mut frame = Vec::new();
            FromStarter::Numbered { seq, report: Box::new(end) }.encode(&mut frame);
            frame
        })
    }

    /// The attempts whose end reports are unacknowledged.
    pub fn unacked_ended_attempts(&self) -> impl Iterator<Item = &StarterAttempt> {
        self.unacked.iter().filter_map(|report| report.ended.as_ref())
    }

    /// The frame of an attempt's end report, if it is unacknowledged.
    #[must_use]
    pub fn end_frame(&self, subtask: SubtaskId, attempt: Attempt) -> Option<&[u8]> {
        let seq = *self.ends.get(&(subtask, attempt))?;
        let at = usize::try_from(seq - self.acked_seq - 1).ok()?;
        self.unacked.get(at).map(|report| &report.frame[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::wire::{FrameBuffer, StarterAttemptPhase};
    use dc_model::{CpuSet, Rank};

    fn notice(n: usize) -> FromStarter {
        FromStarter::Notice { text: n.to_string() }
    }

    fn known(subtask: u32) -> StarterAttempt {
        let (subtask, attempt) = (SubtaskId(subtask), Attempt(1));
        StarterAttempt {
            subtask,
            attempt,
            rank: Rank(0),
            cpus: CpuSet::new(),
            phase: StarterAttemptPhase::Ended,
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
    fn unacked_reports_are_retained_in_order() {
        let mut ledger = ReportLog::default();
        assert_eq!((ledger.acked_seq(), ledger.next_seq()), (0, 1));
        for n in 1..=5 {
            ledger.append(&notice(n), (n == 4).then(|| known(7))).unwrap();
        }
        assert_eq!(ledger.ack(6), Err(AckOutOfRange));
        assert_eq!(ledger.ack(2), Ok(None));
        assert_eq!(ledger.ack(1), Ok(None), "an older word changes nothing");
        assert_eq!(numbers(ledger.frames().collect::<Vec<_>>().iter().map(Vec::as_slice)), [3, 4, 5]);
        assert_eq!(ledger.unacked_ended_attempts().collect::<Vec<_>>(), [&known(7)]);
        assert_eq!(numbers(ledger.end_frame(SubtaskId(7), Attempt(1)).into_iter()), [4]);
        assert_eq!(ledger.ack(5), Ok(None));
        assert!(ledger.is_empty() && ledger.end_frame(SubtaskId(7), Attempt(1)).is_none());
        assert_eq!(ledger.next_seq(), 6);
    }

    #[test]
    fn full_log_drops_notices_but_keeps_end_reports() {
        let mut ledger = ReportLog::default();
        for n in 0..UNACKED_REPORTS_MAX {
            assert!(ledger.append(&notice(n), None).is_some());
        }
        assert!(ledger.is_full());
        assert!(ledger.append(&notice(0), None).is_none() && ledger.append(&notice(0), None).is_none());
        assert!(ledger.append(&FromStarter::CgroupCreated { dir: Vec::new() }, Some(known(1))).is_some());
        assert_eq!(ledger.ack(1), Ok(None), "still full");
        assert_eq!(ledger.ack(2), Ok(Some(2)));
        assert_eq!(ledger.ack(3), Ok(None));
    }
}
