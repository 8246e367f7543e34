//! The only privileged program of dc. Daemons run as the user `dc`; for another user's job they
//! ask `dc-exec` to start its starter, kill it, open one of its files, connect to it or remove its directory.
//!
//! It trusts nothing in a request: the kernel identifies the caller, a file of root's says what is allowed,
//! the system's accounts identify the user, and the user's files are only touched as the user. Formats,
//! checks and what is not protected are in `docs/design/dc-exec.md`.

mod account;
mod cgroup;
mod clear;
mod client;
mod config;
mod devices;
mod directory;
mod hook;
mod hook_variables;
mod invoke;
mod kill;
mod login;
mod pam;
mod pass_fd;
mod private_dirs;
mod protection;
mod remove;
mod reply;
mod request;
mod script_cgroup;
mod stage;
mod start;
mod start_options;
mod syscalls;
mod trusted;
mod user;

pub mod program;

pub use cgroup::MAIN_LEAF_CGROUP_NAME;
pub use client::DcExecReplyError;
pub use config::{
    CONFIG_BYTES_MAX, CONFIG_PATH, DcExecConfig, DcExecConfigError, NameOrId, StarterResourceLimit,
};
pub use devices::{DeviceAccess, deny_devices};
pub use directory::open_beneath;
pub use hook_variables::{
    JOB_UID_VARIABLE, is_allowed_hook_variable, slurm_command_variables, user_variables,
};
pub use invoke::{DcExecCall, DcExecOutcome};
pub use login::{LOGIN_CGROUP_SUFFIX, LoginLimits};
pub use pam::answer::LoginAnswer;
pub use protection::{MemoryOrder, job_processes_max};
pub use reply::{DcExecReply, DcExecReplyStatus, REPLY_BYTES};
pub use request::{
    DcExecRequest, DcExecRequestError, DcExecVerb, HOOK_BYTES_MAX, NAME_BYTES_MAX, REQUEST_BYTES,
    parse_attempt,
};
pub use script_cgroup::{SCRIPT_CGROUP_SUFFIX, set_memory_limit};
pub use stage::{DcExecRefusal, Stage};
pub use start_options::StartOptions;
pub use syscalls::matches_glob;
