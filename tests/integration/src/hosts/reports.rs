//! Reports of a host's init and holder, collected by a thread.

use crate::wait::DEADLINE;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

pub(super) type SpawnResult = Result<i32, String>;

#[derive(Default)]
pub(super) struct InitState {
    /// Init's pid, as seen from outside.
    pub(super) init: Option<i32>,
    /// The host's cgroups: directory and controllers.
    pub(super) groups: Vec<(String, String)>,
    /// Whether the host is ready, or why its setup failed.
    pub(super) ready: Option<Result<(), String>>,
    /// By request number: the pid inside the host, or why the command did not start.
    pub(super) started: BTreeMap<u64, SpawnResult>,
    /// By request number: the exit status as a shell shows it.
    pub(super) ended: BTreeMap<u64, i32>,
    pub(super) is_off: bool,
}

/// The reports of a host's init, shared by the host and the commands that run on it.
#[derive(Clone, Default)]
pub(super) struct InitReports {
    shared: Arc<(Mutex<InitState>, Condvar)>,
}

impl InitReports {
    /// Collects the reports of this socket until it is closed.
    pub(super) fn collect(socket: UnixStream) -> Self {
        let reports = Self::default();
        let own = reports.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(socket).lines().map_while(Result::ok) {
                let value: Value = serde_json::from_str(&line).unwrap_or_else(|e| panic!("{line:?}: {e}"));
                own.update(|state| state.on_report(&value));
            }
            own.update(|state| state.is_off = true);
        });
        reports
    }

    fn update(&self, change: impl FnOnce(&mut InitState)) {
        change(&mut self.shared.0.lock().unwrap());
        self.shared.1.notify_all();
    }

    /// Calls `look` with the current state.
    pub(super) fn with_state<T>(&self, look: impl FnOnce(&InitState) -> T) -> T {
        look(&self.shared.0.lock().unwrap())
    }

    /// Waits until `look` returns something; `None` at the deadline.
    pub(super) fn wait_until<T>(&self, mut look: impl FnMut(&InitState) -> Option<T>) -> Option<T> {
        self.wait_timeout(DEADLINE, &mut look)
    }

    /// Like [`InitReports::wait_until`], with a custom deadline.
    pub(super) fn wait_timeout<T>(
        &self,
        limit: Duration,
        mut look: impl FnMut(&InitState) -> Option<T>,
    ) -> Option<T> {
        let start = Instant::now();
        let mut state = self.shared.0.lock().unwrap();
        loop {
            if let Some(found) = look(&state) {
                return Some(found);
            }
            let left = limit.checked_sub(start.elapsed())?;
            state = self.shared.1.wait_timeout(state, left).unwrap().0;
        }
    }
}

impl InitState {
    fn on_report(&mut self, value: &Value) {
        let string = |value: &Value| value.as_str().unwrap().to_owned();
        if let Some(pid) = value["init"].as_i64() {
            self.init = Some(pid as i32);
            let groups = value["groups"].as_array().unwrap();
            self.groups = groups.iter().map(|group| (string(&group[0]), string(&group[1]))).collect();
        } else if value["ready"] == true {
            self.ready = Some(Ok(()));
        } else if value["failed"].is_string() {
            self.ready = Some(Err(string(&value["failed"])));
        } else if let Some(number) = value["run"].as_u64() {
            let started = value["pid"].as_i64().map(|pid| pid as i32);
            self.started.insert(number, started.ok_or_else(|| string(&value["error"])));
        } else if let Some(number) = value["ended"].as_u64() {
            self.ended.insert(number, value["code"].as_i64().unwrap() as i32);
        }
    }
}
