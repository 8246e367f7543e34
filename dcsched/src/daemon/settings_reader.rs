//! Reads dc.toml again, and builds the policy from it and from the definitions of commands. A thread does that, since a
//! large file and the look-ups of its users take longer than the scheduler's loop may stand still.

use crate::daemon::net::connections::WaitingClient;
use crate::daemon::settings::{DaemonOptions, DaemonSettings, load_config};
use crate::site_policy::merge::CommandDefinitions;
use crate::site_policy::{SitePolicy, UserIds};
use dc_config::SiteConfig;
use dc_sys::mailbox::Mailbox;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SettingsChange {
    File,
    Definitions,
}

pub enum NewSettings {
    /// The file and all that follows from it, or its mistakes.
    File(Result<Box<(SiteConfig, DaemonSettings)>, String>),
    Definitions(Box<SitePolicy>),
}

/// The last valid dc.toml, and the users that were looked up since it was read.
struct SettingsSource {
    options: DaemonOptions,
    config: SiteConfig,
    users: UserIds,
}

impl SettingsSource {
    fn read(&mut self, change: SettingsChange, of_commands: &CommandDefinitions) -> NewSettings {
        match change {
            SettingsChange::File => NewSettings::File(self.read_file(of_commands)),
            SettingsChange::Definitions => NewSettings::Definitions(Box::new(SitePolicy::new(
                &self.config,
                of_commands,
                &mut self.users,
            ))),
        }
    }

    fn read_file(
        &mut self,
        of_commands: &CommandDefinitions,
    ) -> Result<Box<(SiteConfig, DaemonSettings)>, String> {
        let mut config = load_config(&self.options).map_err(|error| error.to_string())?;
        config.policy.forget_effective_settings();
        let mut users = UserIds::default();
        let settings = DaemonSettings::new(&config, SitePolicy::new(&config, of_commands, &mut users))?;
        self.config = config.clone();
        self.users = users;
        Ok(Box::new((config, settings)))
    }
}

struct ReadTask {
    change: SettingsChange,
    of_commands: Arc<CommandDefinitions>,
    client: Option<WaitingClient>,
}

/// Tasks are done in order, so the last result has the last file and the last definitions.
pub struct SettingsReader {
    source: Arc<Mutex<SettingsSource>>,
    /// The way to the thread, which the first task starts.
    tasks: Option<Sender<ReadTask>>,
    results: Mailbox<(NewSettings, Option<WaitingClient>)>,
}

impl SettingsReader {
    pub fn new(options: DaemonOptions, config: SiteConfig) -> std::io::Result<Self> {
        let source = SettingsSource { options, config, users: UserIds::default() };
        Ok(Self { source: Arc::new(Mutex::new(source)), tasks: None, results: Mailbox::new()? })
    }

    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.results.as_fd()
    }

    /// Reads in the caller's thread, for a scheduler that serves nobody yet.
    pub fn read_now(&self, change: SettingsChange, of_commands: &CommandDefinitions) -> NewSettings {
        self.source.lock().unwrap_or_else(PoisonError::into_inner).read(change, of_commands)
    }

    /// Has the thread read. The `client` comes back with the result.
    pub fn start(
        &mut self,
        change: SettingsChange,
        of_commands: Arc<CommandDefinitions>,
        client: Option<WaitingClient>,
    ) {
        if self.tasks.is_none() {
            self.tasks = self.start_thread().ok();
        }
        match &self.tasks {
            Some(tasks) => _ = tasks.send(ReadTask { change, of_commands, client }),
            None => self.results.push((self.read_now(change, &of_commands), client)),
        }
    }

    fn start_thread(&self) -> std::io::Result<Sender<ReadTask>> {
        let (tasks, received) = channel();
        let source = Arc::clone(&self.source);
        let results = self.results.clone();
        let serve = move || {
            for ReadTask { change, of_commands, client } in received {
                let settings =
                    source.lock().unwrap_or_else(PoisonError::into_inner).read(change, &of_commands);
                results.push((settings, client));
            }
        };
        std::thread::Builder::new().name("settings".to_owned()).spawn(serve)?;
        Ok(tasks)
    }

    pub fn take_results(&self) -> Vec<(NewSettings, Option<WaitingClient>)> {
        self.results.take()
    }
}
