//! The checks for which a node drains itself. The beginning of a drain's reason names the check.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeCheck {
    Health,
    FileSystem,
    UnkillableProcess,
    DiskSpace,
    DiskWrite,
    Hardware,
}

impl NodeCheck {
    const ALL: [Self; 6] = [
        Self::Health,
        Self::FileSystem,
        Self::UnkillableProcess,
        Self::DiskSpace,
        Self::DiskWrite,
        Self::Hardware,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Health => "health check",
            Self::FileSystem => "file system",
            Self::UnkillableProcess => "unkillable process",
            Self::DiskSpace => "disk full",
            Self::DiskWrite => "disk not writable",
            Self::Hardware => "missing hardware",
        }
    }

    #[must_use]
    pub fn drain_reason(self, detail: &str) -> String {
        format!("{}: {detail}", self.name())
    }

    #[must_use]
    pub fn of_drain_reason(reason: &str) -> Option<Self> {
        let (name, _) = reason.split_once(": ")?;
        Self::ALL.into_iter().find(|check| check.name() == name)
    }

    /// Whether a drain ends when the check passes, also without `health_resume`.
    #[must_use]
    pub fn always_resumes(self) -> bool {
        matches!(self, Self::DiskSpace | Self::DiskWrite | Self::Hardware)
    }
}
