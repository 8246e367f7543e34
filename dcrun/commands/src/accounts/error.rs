//! Why a command changes no account, user or QOS.

use dc_model::cluster::definitions::DefinitionKey;
use dc_model::syntax::sacctmgr::LimitValueError;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum AccountError {
    #[error("{0} is defined in dc.toml: change it there, and run dcctl reload")]
    OfFile(DefinitionKey),
    #[error("{0} does not exist: add it first")]
    Missing(DefinitionKey),
    #[error("{0} always exists, and cannot be deleted")]
    Permanent(DefinitionKey),
    #[error("say which {0}, by a name or a condition")]
    NoName(&'static str),
    #[error("say what to change, such as: set MaxJobs=4")]
    NoSetting,
    #[error("say to which account the user is added, as account=NAME")]
    NoAccount,
    #[error("no cluster is called {name}: this is {own}")]
    OtherCluster { name: String, own: String },
    #[error("unknown condition {0}: known are name, account, user, cluster, parent and defaultaccount")]
    UnknownCondition(String),
    #[error("{setting}: {why}")]
    Setting { setting: String, why: SettingError },
    #[error("account {0} cannot be below itself")]
    Cycle(String),
    #[error("user {user} is not in account {account}: add the user there first")]
    NotInAccount { user: String, account: String },
    #[error("dc.toml decides the default account of {0}: change default_for there, and run dcctl reload")]
    DefaultOfFile(String),
    #[error("{key} could not use its default QOS {qos}: change DefaultQOS or QOS")]
    DefaultQos { key: DefinitionKey, qos: String },
    #[error("job {job} belongs to {key}: cancel it, or wait for its end")]
    HasJob { key: DefinitionKey, job: u64 },
    #[error("wanted a line such as Account - 'NAME':Key=Value")]
    MalformedLine,
    #[error("line {line}: {why}; nothing was changed")]
    InLine { line: usize, why: Box<Self> },
}

#[derive(Debug, Error)]
pub enum SettingError {
    #[error("dc has no such setting here; see ACCOUNTS BY COMMAND in dc-queues(7)")]
    Unknown,
    #[error(transparent)]
    Limit(#[from] LimitValueError),
    #[error("wanted {0}")]
    Wanted(&'static str),
}
