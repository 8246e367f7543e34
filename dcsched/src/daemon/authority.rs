//! Authorization. One function decides every request, from authenticated facts only: the uid from the kernel or the
//! peers file, and the role from the key.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verb {
    /// Submit a job, as oneself.
    Submit,
    /// See a job's record, decisions and streams.
    Attach,
    Stop,
    /// Hold, release, change or requeue a job.
    Change,
    /// Signal a job's ranks.
    Signal,
    Merge,
    /// List nodes, jobs and subtasks, with the reasons of their states.
    Look,
    /// Drain, resume or forget nodes.
    Drain,
    /// Reload the configuration.
    Reload,
    /// Hand the leadership over, or have the keys copied to the standbys.
    Lead,
    /// Be a node of the cluster.
    Register,
    /// Add a user's key to the peers file.
    Enrol,
}

impl Verb {
    #[cfg(test)]
    pub const ALL: [Self; 12] = [
        Self::Submit,
        Self::Attach,
        Self::Stop,
        Self::Change,
        Self::Signal,
        Self::Merge,
        Self::Look,
        Self::Drain,
        Self::Reload,
        Self::Lead,
        Self::Register,
        Self::Enrol,
    ];

    /// Returns the phrase that completes "user 7 may not …".
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Submit => "submit jobs",
            Self::Attach => "attach to this job",
            Self::Stop => "stop this job",
            Self::Change => "change this job",
            Self::Signal => "signal this job",
            Self::Merge => "merge this job",
            Self::Look => "look at this cluster",
            Self::Drain => "drain, resume or forget nodes",
            Self::Reload => "reload the configuration",
            Self::Lead => "direct the fail-over",
            Self::Register => "be a node of this cluster",
            Self::Enrol => "have this user's key recorded",
        }
    }
}

/// The authenticated origin of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Party {
    /// A process on this host, with its uid.
    Local(u32),
    /// A remote client, with the uid that the peers file assigns to its key.
    Remote(u32),
    /// A node, authenticated by its key.
    Node,
    /// A submit host, authenticated by its key.
    Submit,
}

impl Party {
    /// The user that the principal acts for, if any.
    #[must_use]
    pub fn uid(self) -> Option<u32> {
        match self {
            Self::Local(uid) | Self::Remote(uid) => Some(uid),
            Self::Node | Self::Submit => None,
        }
    }
}

/// Whether `principal` has `permission`. `owner` owns the job or key concerned, if any. `own` is the daemon's uid,
/// which is an operator like root.
#[must_use]
pub fn may(own: u32, party: Party, verb: Verb, owner: Option<u32>) -> bool {
    let runs_the_cluster = |uid| uid == 0 || uid == own;
    let Some(uid) = party.uid() else {
        return match party {
            // A relay on a submit host lists nodes, as each of the host's users may.
            Party::Submit if verb == Verb::Look => true,
            // A submit host enrols keys of ordinary users only.
            Party::Submit => verb == Verb::Enrol && owner.is_some_and(|uid| !runs_the_cluster(uid)),
            _ => verb == Verb::Register,
        };
    };
    let runs_the_cluster = runs_the_cluster(uid);
    match verb {
        Verb::Submit | Verb::Look => true,
        Verb::Attach | Verb::Stop | Verb::Change | Verb::Signal => runs_the_cluster || owner == Some(uid),
        // The merged files belong to the owner and must be written as the owner.
        Verb::Merge => owner == Some(uid),
        Verb::Drain | Verb::Reload | Verb::Lead => runs_the_cluster,
        // Remote nodes connect with a node's key instead.
        Verb::Register => matches!(party, Party::Local(_)) && runs_the_cluster,
        // A stolen key must not be able to enrol others.
        Verb::Enrol => matches!(party, Party::Local(_)) && owner == Some(uid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests every principal with every permission. A new permission needs a column here.
    #[test]
    fn who_may_do_what() {
        const OWN: u32 = 990;
        const ANN: u32 = 1000;
        const BOB: u32 = 1001;
        // Submit, Attach, Stop, Change, Signal, Merge, Look, Drain, Reload, Lead, Register, Enrol: of a job or key of Ann's.
        let table = [
            (Party::Local(0), "yes yes yes yes yes no yes yes yes yes yes no"),
            (Party::Local(OWN), "yes yes yes yes yes no yes yes yes yes yes no"),
            (Party::Local(ANN), "yes yes yes yes yes yes yes no no no no yes"),
            (Party::Local(BOB), "yes no no no no no yes no no no no no"),
            (Party::Remote(0), "yes yes yes yes yes no yes yes yes yes no no"),
            (Party::Remote(OWN), "yes yes yes yes yes no yes yes yes yes no no"),
            (Party::Remote(ANN), "yes yes yes yes yes yes yes no no no no no"),
            (Party::Remote(BOB), "yes no no no no no yes no no no no no"),
            (Party::Node, "no no no no no no no no no no yes no"),
            (Party::Submit, "no no no no no no yes no no no no yes"),
        ];
        for (party, row) in table {
            for (verb, wanted) in Verb::ALL.into_iter().zip(row.split_whitespace()) {
                let word = if may(OWN, party, verb, Some(ANN)) { "yes" } else { "no" };
                assert_eq!(word, wanted, "{party:?} {verb:?}");
            }
            assert_eq!(row.split_whitespace().count(), Verb::ALL.len());
        }
    }

    #[test]
    fn a_submit_host_speaks_for_ordinary_users_alone() {
        for uid in [0, 990] {
            assert!(!may(990, Party::Submit, Verb::Enrol, Some(uid)));
            assert!(may(990, Party::Local(uid), Verb::Enrol, Some(uid)));
        }
        assert!(!may(990, Party::Submit, Verb::Enrol, None));
    }

    #[test]
    fn a_job_of_nobody_is_nobodys() {
        for verb in [Verb::Attach, Verb::Stop, Verb::Change, Verb::Signal, Verb::Merge] {
            assert!(!may(990, Party::Local(1000), verb, None), "{verb:?}");
        }
    }
}
