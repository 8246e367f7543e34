//! Accounts, users and QOS, as dc.toml or a command defines them (dc-queues(7)). In lists, `None` admits all.

use super::request::scheduling_info::LabelLayout;
use super::{BudgetPeriod, Limits};
use crate::codec::{BoundedText, ByteFormat, FlaggedOption, LengthPrefixed};
use crate::layouts;
use std::fmt;

pub const ACCOUNTS_MAX: usize = 5000;
/// The most users that have a definition of their own, counted once for each of their accounts.
pub const USERS_MAX: usize = 50_000;
pub const QOS_MAX: usize = 100;
/// The most changes in one request, so that they fit into one record of the journal.
pub const CHANGES_PER_REQUEST_MAX: usize = 1000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccountDefinition {
    pub name: String,
    pub parent: Option<String>,
    pub description: String,
    pub organization: String,
    /// Users, and groups as `@NAME`. A [`UserDefinition`] adds one more.
    pub users: Option<Vec<String>>,
    pub default_for: Vec<String>,
    pub shares: u64,
    pub budget_minutes: Option<u64>,
    /// A second budget for the charge, which sacctmgr sets and clears apart from the first. The lower one holds.
    pub billing_minutes: Option<u64>,
    pub gpu_budget_minutes: Option<u64>,
    pub budget_period: Option<BudgetPeriod>,
    pub qos: QosChoice,
    /// Whether the parent's limits for each job and each user hold where the account has none.
    pub inherits_limits: bool,
    pub limits: Limits,
}

impl AccountDefinition {
    /// An account as a command creates it.
    #[must_use]
    pub fn new(name: String) -> Self {
        Self {
            name,
            parent: None,
            description: String::new(),
            organization: String::new(),
            users: Some(Vec::new()),
            default_for: Vec::new(),
            shares: 1,
            budget_minutes: None,
            billing_minutes: None,
            gpu_budget_minutes: None,
            budget_period: None,
            qos: QosChoice::default(),
            inherits_limits: true,
            limits: Limits::default(),
        }
    }
}

/// The QOS of an account or a user. What is `None` comes from the account above.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct QosChoice {
    pub allowed: Option<Vec<String>>,
    pub default: Option<String>,
    /// Whether `+=` or `-=` has made the list from the inherited one. Later ones on an account above then reach it.
    pub is_relative: bool,
}

/// A user in an account, which Slurm calls an association.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UserDefinition {
    pub name: String,
    /// Empty for settings that hold in all accounts of the user.
    pub account: String,
    pub is_default_account: bool,
    pub shares: u64,
    pub qos: QosChoice,
    pub limits: Limits,
    /// False for the settings of a user whom dc.toml admits only as a member of a group, or as one of all.
    pub grants_access: bool,
}

impl UserDefinition {
    #[must_use]
    pub fn new(name: String, account: String) -> Self {
        Self {
            name,
            account,
            is_default_account: false,
            shares: 1,
            qos: QosChoice::default(),
            limits: Limits::default(),
            grants_access: true,
        }
    }
}

/// Whose limits give way to those of a job's QOS, where both limit the same.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum QosOverride {
    #[default]
    Nothing,
    /// Those of accounts and users.
    Accounts,
    /// Those of accounts and users, and of the queue's QOS.
    Queues,
}

impl QosOverride {
    pub const KEYWORDS: [(&'static str, Self); 3] =
        [("none", Self::Nothing), ("accounts", Self::Accounts), ("queues", Self::Queues)];
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct QosDefinition {
    pub name: String,
    pub description: String,
    pub users: Option<Vec<String>>,
    pub accounts: Option<Vec<String>>,
    pub queues: Option<Vec<String>>,
    pub priority: u64,
    /// Names of other QOS; none of them leads back to this one.
    pub preempts: Vec<String>,
    /// With `None` the queue's setting holds.
    pub preempt_grace_ms: Option<u64>,
    pub preempt_after_ms: Option<u64>,
    pub overrides: QosOverride,
    pub limits: Limits,
}

impl QosDefinition {
    /// A QOS as a command creates it: only accounts and users that list it may use it, unless it is the default QOS.
    #[must_use]
    pub fn new(name: String) -> Self {
        let users = if name == super::PolicyRequest::DEFAULT_QOS { None } else { Some(Vec::new()) };
        Self { name, users, overrides: QosOverride::Accounts, ..Self::default() }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Definition {
    Qos(QosDefinition),
    Account(AccountDefinition),
    User(UserDefinition),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DefinitionKey {
    Qos(String),
    Account(String),
    User { account: String, name: String },
}

impl Definition {
    #[must_use]
    pub fn key(&self) -> DefinitionKey {
        match self {
            Self::Qos(qos) => DefinitionKey::Qos(qos.name.clone()),
            Self::Account(account) => DefinitionKey::Account(account.name.clone()),
            Self::User(user) => {
                DefinitionKey::User { account: user.account.clone(), name: user.name.clone() }
            }
        }
    }

    #[must_use]
    pub fn limits(&self) -> &Limits {
        match self {
            Self::Qos(qos) => &qos.limits,
            Self::Account(account) => &account.limits,
            Self::User(user) => &user.limits,
        }
    }
}

impl fmt::Display for DefinitionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Qos(name) => write!(f, "QOS {name}"),
            Self::Account(name) => write!(f, "account {name}"),
            Self::User { account, name } if account.is_empty() => write!(f, "user {name}"),
            Self::User { account, name } => write!(f, "user {name} in account {account}"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "most changes are of the large kind")]
pub enum DefinitionChange {
    /// Adds a definition, or replaces the one with the same key.
    Put(Definition),
    Remove(DefinitionKey),
}

impl DefinitionChange {
    #[must_use]
    pub fn key(&self) -> DefinitionKey {
        match self {
            Self::Put(definition) => definition.key(),
            Self::Remove(key) => key.clone(),
        }
    }
}

/// The accounts, users and QOS of a site.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Definitions {
    /// Parents come before their children.
    pub accounts: Vec<AccountDefinition>,
    pub users: Vec<UserDefinition>,
    pub qos: Vec<QosDefinition>,
}

/// The reply to [`super::SchedulerQuery::Definitions`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SiteDefinitions {
    /// A request for changes repeats this number, and is refused if other changes came between.
    pub version: u64,
    pub of_file: Definitions,
    pub of_commands: Definitions,
    /// What a command has defined, and dc.toml defines too. It holds again when it leaves the file.
    pub replaced: Vec<DefinitionKey>,
}

type Description = BoundedText<1024>;
type UserName = BoundedText<256>;

// Messages and files have the same layouts. A definition has its length in front, so that fields can be appended.
layouts! { [F: ByteFormat] F;
    struct QosChoice { allowed, default: FlaggedOption<LabelLayout>, is_relative }
    struct AccountDefinition {
        name: LabelLayout, parent: FlaggedOption<LabelLayout>, description: Description, organization: Description, users,
        default_for, shares, budget_minutes, gpu_budget_minutes, budget_period, qos, inherits_limits, limits,
        billing_minutes,
    }
    struct UserDefinition {
        name: UserName, account: LabelLayout, is_default_account, shares, qos, limits, grants_access,
    }
    enum QosOverride: u8, "override of a QOS" { 0 => Nothing, 1 => Accounts, 2 => Queues }
    struct QosDefinition {
        name: LabelLayout, description: Description, users, accounts, queues, priority, preempts, preempt_grace_ms,
        preempt_after_ms, overrides, limits,
    }
    enum Definition: u8, "kind of definition" {
        1 => Qos(qos: LengthPrefixed<F>), 2 => Account(account: LengthPrefixed<F>), 3 => User(user: LengthPrefixed<F>),
    }
    enum DefinitionKey: u8, "kind of definition" {
        1 => Qos(name: LabelLayout), 2 => Account(name: LabelLayout), 3 => User { account: LabelLayout, name: UserName },
    }
    enum DefinitionChange: u8, "change of a definition" { 1 => Put(definition), 2 => Remove(key) }
    struct Definitions {
        accounts: crate::codec::BoundedList<LengthPrefixed<F>>, users: crate::codec::BoundedList<LengthPrefixed<F>>,
        qos: crate::codec::BoundedList<LengthPrefixed<F>>,
    }
    struct SiteDefinitions { version, of_file, of_commands, replaced }
}
