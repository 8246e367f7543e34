//! Authorization. One function decides every request, from authenticated facts only: the uid from the kernel or the
//! peers file, and the role from the key.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Permission {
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
    List,
    /// Drain, resume or forget nodes.
    Drain,
    /// Reload the configuration.
    Reload,
    /// Hand the leadership over, or have the keys copied to the standbys.
    ControlFailover,
    /// Be a node of the cluster.
    Register,
    /// Add a user's key to the peers file.
    Enrol,
    /// Stop and start queues, set nodes down, reboot them, and suspend jobs.
    Operate,
}

impl Permission {
    #[cfg(test)]
    pub const ALL: [Self; 13] = [
        Self::Submit,
        Self::Attach,
        Self::Stop,
        Self::Change,
        Self::Signal,
        Self::Merge,
        Self::List,
        Self::Drain,
        Self::Reload,
        Self::ControlFailover,
        Self::Register,
        Self::Enrol,
        Self::Operate,
    ];

    /// Returns this permission as a phrase that completes the error message "user 7 may not …".
    #[must_use]
    pub fn action_phrase(self) -> &'static str {
        match self {
            Self::Submit => "submit jobs",
            Self::Attach => "attach to this job",
            Self::Stop => "stop this job",
            Self::Change => "change this job",
            Self::Signal => "signal this job",
            Self::Merge => "merge this job",
            Self::List => "look at this cluster",
            Self::Drain => "drain, resume or forget nodes",
            Self::Operate => "give an operator's orders",
            Self::Reload => "reload the configuration",
            Self::ControlFailover => "direct the fail-over",
            Self::Register => "be a node of this cluster",
            Self::Enrol => "have this user's key recorded",
        }
    }

    /// Says who has this permission, as the end of a refusal.
    #[must_use]
    pub fn holders_phrase(self) -> &'static str {
        match self {
            Self::Attach | Self::Stop | Self::Change | Self::Signal => ": only its owner and operators may",
            Self::Merge => ": only its owner may",
            Self::Drain | Self::Operate | Self::Reload | Self::ControlFailover => {
                ": only root and the scheduler's user may"
            }
            Self::Register => ": run dcd as the scheduler's user, or give it a node's key with dcd join",
            Self::Submit | Self::List | Self::Enrol => "",
        }
    }
}

/// The authenticated origin of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Principal {
    /// A process on this host, with its uid.
    Local(u32),
    /// A remote client, with the uid that the peers file assigns to its key.
    Remote(u32),
    /// A node, authenticated by its key.
    Node,
    /// A submit host, authenticated by its key.
    SubmitHost,
}

impl Principal {
    /// The user that the principal acts for, if any.
    #[must_use]
    pub fn uid(self) -> Option<u32> {
        match self {
            Self::Local(uid) | Self::Remote(uid) => Some(uid),
            Self::Node | Self::SubmitHost => None,
        }
    }
}

/// Whether `principal` has `permission`. `owner` owns the job or key concerned, if any. `own` is the daemon's uid,
/// which is an operator like root.
#[must_use]
pub fn is_authorized(own: u32, principal: Principal, permission: Permission, owner: Option<u32>) -> bool {
    let is_operator = |uid| uid == 0 || uid == own;
    let Some(uid) = principal.uid() else {
        return match principal {
            // A relay on a submit host lists nodes, as each of the host's users may.
            Principal::SubmitHost if permission == Permission::List => true,
            // A submit host enrols keys of ordinary users only.
            Principal::SubmitHost => {
                permission == Permission::Enrol && matches!(owner, Some(uid) if !is_operator(uid))
            }
            // Hooks look at the cluster with their node's key.
            _ => matches!(permission, Permission::Register | Permission::List),
        };
    };
    let is_operator = is_operator(uid);
    match permission {
        Permission::Submit | Permission::List => true,
        Permission::Attach | Permission::Stop | Permission::Change | Permission::Signal => {
            is_operator || owner == Some(uid)
        }
        // The merged files belong to the owner and must be written as the owner.
        Permission::Merge => owner == Some(uid),
        Permission::Drain | Permission::Operate | Permission::Reload | Permission::ControlFailover => {
            is_operator
        }
        // Remote nodes connect with a node's key instead.
        Permission::Register => matches!(principal, Principal::Local(_)) && is_operator,
        // A stolen key must not be able to enrol others.
        Permission::Enrol => matches!(principal, Principal::Local(_)) && owner == Some(uid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests every principal with every permission. A new permission needs a column here.
    #[test]
    fn permission_matrix_is_enforced() {
        const OWN: u32 = 990;
        const ANN: u32 = 1000;
        const BOB: u32 = 1001;
        // Submit, Attach, Stop, Change, Signal, Merge, Look, Drain, Reload, Lead, Register, Enrol, Operate:
        // of a job or key of Ann's.
        let table = [
            (Principal::Local(0), "yes yes yes yes yes no yes yes yes yes yes no yes"),
            (Principal::Local(OWN), "yes yes yes yes yes no yes yes yes yes yes no yes"),
            (Principal::Local(ANN), "yes yes yes yes yes yes yes no no no no yes no"),
            (Principal::Local(BOB), "yes no no no no no yes no no no no no no"),
            (Principal::Remote(0), "yes yes yes yes yes no yes yes yes yes no no yes"),
            (Principal::Remote(OWN), "yes yes yes yes yes no yes yes yes yes no no yes"),
            (Principal::Remote(ANN), "yes yes yes yes yes yes yes no no no no no no"),
            (Principal::Remote(BOB), "yes no no no no no yes no no no no no no"),
            (Principal::Node, "no no no no no no yes no no no yes no no"),
            (Principal::SubmitHost, "no no no no no no yes no no no no yes no"),
        ];
        for (principal, row) in table {
            for (permission, wanted) in Permission::ALL.into_iter().zip(row.split_whitespace()) {
                let word = if is_authorized(OWN, principal, permission, Some(ANN)) { "yes" } else { "no" };
                assert_eq!(word, wanted, "{principal:?} {permission:?}");
            }
            assert_eq!(row.split_whitespace().count(), Permission::ALL.len());
        }
    }

    #[test]
    fn submit_host_enrols_only_ordinary_users() {
        for uid in [0, 990] {
            assert!(!is_authorized(990, Principal::SubmitHost, Permission::Enrol, Some(uid)));
            assert!(is_authorized(990, Principal::Local(uid), Permission::Enrol, Some(uid)));
        }
        assert!(!is_authorized(990, Principal::SubmitHost, Permission::Enrol, None));
    }

    #[test]
    fn ordinary_user_has_no_rights_on_ownerless_job() {
        for permission in
            [Permission::Attach, Permission::Stop, Permission::Change, Permission::Signal, Permission::Merge]
        {
            assert!(!is_authorized(990, Principal::Local(1000), permission, None), "{permission:?}");
        }
    }
}
