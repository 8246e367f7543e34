//! The rule for a node's ranks when its lease ends.

use crate::codec::{DecodeError, Reader, Writer};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(u8)]
pub enum OnLeaseEnd {
    /// Also the rule of a starter that was sent no [`LeaseTerms`].
    #[default]
    Kill = 0,
    Pause = 1,
    /// In a partition, two attempts of a subtask may run at once.
    Run = 2,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LeaseTerms {
    pub on_end: OnLeaseEnd,
    /// Ranks that outlive the lease are killed this long after its end.
    pub outage_max_ns: u64,
}

impl LeaseTerms {
    #[must_use]
    pub fn keeps_ranks(self) -> bool {
        self.on_end != OnLeaseEnd::Kill
    }

    pub(crate) fn encode(self, w: &mut Writer) {
        w.u8(self.on_end as u8);
        w.u64(self.outage_max_ns);
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let all = [OnLeaseEnd::Kill, OnLeaseEnd::Pause, OnLeaseEnd::Run];
        let on_end = *all.get(usize::from(r.u8()?)).ok_or(DecodeError::Unknown("rule for a lease's end"))?;
        Ok(Self { on_end, outage_max_ns: r.u64()? })
    }
}
