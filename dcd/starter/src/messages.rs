//! Handles the messages from dcrun or dcd.

use super::attempt::{Event, State};
use super::control::Gone;
use super::job::Job;
use super::table::{AttemptKey, Entry};
use super::{Ending, LAUNCHES_A_TURN_MAX, Starter, Taken};
use dc_model::wire::{FromStarter, Hello, Launch, ToStarter};
use dc_model::{Attempt, SubtaskId};
use nix::libc::SIGKILL;

impl Starter {
    /// Handles received messages, up to the limit for one loop iteration.
    pub(super) fn on_messages(&mut self) -> Result<Taken, Gone> {
        let mut launches = 0;
        while launches < LAUNCHES_A_TURN_MAX {
            let message = match self.control.next() {
                Ok(Some(message)) => message,
                Ok(None) => return Ok(Taken::All),
                // Nothing after an invalid message can be read.
                Err(e) => return Err(self.refuse(format!("the starter was sent a message that {e}"))),
            };
            match message {
                ToStarter::Hello(hello) => self.on_hello(&hello)?,
                ToStarter::Launch(mut launch) => {
                    self.narrow_to_one_thread(&mut launch);
                    launches += 1;
                    self.on_launch(launch)?;
                }
                ToStarter::Gang(mut gang) => {
                    gang.ranks.iter_mut().flatten().for_each(|launch| self.narrow_to_one_thread(launch));
                    if let Some(gang) = self.admit_gang(gang)? {
                        self.on_gang(*gang);
                    }
                }
                ToStarter::Stop { subtask, attempt, signal } => self.on_stop(subtask, attempt, signal),
                ToStarter::Dismiss { subtask, attempt } => {
                    self.table.of_subtask(subtask, attempt).into_iter().for_each(|key| self.dismiss(key));
                }
                ToStarter::Input { subtask, attempt, at, bytes, then } => {
                    if let Some(key) = self.table.of_subtask(subtask, attempt) {
                        self.on_input(key, at, bytes, then);
                    }
                }
                ToStarter::Nodes { first, names } => {
                    if let Some(job) = &mut self.job {
                        job.env.on_nodes(first, names);
                    }
                }
                ToStarter::Signal { signal, only, leaders_only, wants_checkpoint } => {
                    self.pass_on(signal, only, leaders_only, wants_checkpoint);
                }
                ToStarter::Fenced(piece) => self.on_fence_piece(piece),
                ToStarter::FenceWanted(id) => {
                    self.on_fence_wanted(id);
                    self.on_round_wanted(id);
                }
                ToStarter::FenceTooLarge(id) => self.on_fence_too_large(id),
                ToStarter::KillAll if self.is_serving() => self.strike(),
                ToStarter::KillAll => return Ok(Taken::Ending(Ending::KillAll)),
                ToStarter::Bye => self.on_bye(),
                ToStarter::Ack { seq } => {
                    self.control
                        .on_ack(seq)
                        .map_err(|_| self.refuse("acknowledgement of a report that was never sent"))?;
                }
                ToStarter::Lease { until_boottime_ns } => self.renew_lease(until_boottime_ns),
                ToStarter::Terms(terms) => self.on_terms(terms),
                ToStarter::Resume => self.on_resume(),
                ToStarter::Remark { subtask, attempt, text } => self.on_remark(subtask, attempt, text),
                ToStarter::Save { subtask, attempt, within_ms } => self.on_save(subtask, attempt, within_ms),
                ToStarter::TimeLimit { seconds } => self.on_time_limit(seconds),
                ToStarter::Close => return Ok(Taken::Ending(Ending::Closed)),
                _ => return Err(self.refuse("a control connection does not take that message")),
            }
        }
        Ok(Taken::Some)
    }

    fn on_stop(&mut self, subtask: SubtaskId, attempt: Attempt, signal: u8) {
        // Attempts that ended before the message came were not stopped by it.
        self.on_children();
        if self.stop_late(subtask, attempt, signal) {
            return;
        }
        let Some(key) = self.table.of_subtask(subtask, attempt) else { return };
        if i32::from(signal) != SIGKILL && self.is_lingering_script(key) {
            // The next check of the leftovers decides: the script has something left to stop only if they are busy.
            return self.table.get_mut(key).into_iter().for_each(|entry| entry.signal = signal);
        }
        let was = self.table.get(key).map(|entry| (entry.state, entry.signal));
        // The same stop was received over another connection.
        if matches!(was, Some((State::Stopping | State::Leaving, was)) if was == signal) {
            return;
        }
        if i32::from(signal) == SIGKILL && !self.kill_if_lapsed(key) {
            // Another rank has failed, but this one waits for nobody: it may finish within the grace period.
            if matches!(was, Some((State::Running, _))) && self.is_past_finalize(key) {
                return self.stop_by(key, nix::libc::SIGCONT as u8);
            }
        }
        self.stop_by(key, signal);
    }

    /// Stops an attempt by this signal, on behalf of dc.
    pub(super) fn stop_by(&mut self, key: AttemptKey, signal: u8) {
        self.keep_from_exec(key);
        if let Some(entry) = self.table.get_mut(key) {
            entry.signal = signal;
        }
        let kill = i32::from(signal) == SIGKILL;
        self.on_gang_stopped(key, signal);
        self.on_event(key, if kill { Event::Kill } else { Event::Stop });
        self.on_stop_while_drained(key);
    }

    fn on_hello(&mut self, hello: &Hello) -> Result<(), Gone> {
        if let Some(known) = &self.hello {
            if known != hello {
                return Err(self.refuse("this starter has another job, or another description of this one"));
            }
            self.control.tell(&FromStarter::Ready { pid: std::process::id() });
            return Ok(());
        }
        self.make_progress(hello.ranks)
            .map_err(|e| self.refuse(format!("the ranks' progress file cannot be made: {e}")))?;
        let mut missing = Vec::new();
        let Ok(job) = self.progress.try_clone().map(|progress| Job::new(hello, progress, &mut missing))
        else {
            return Err(self.refuse("the starter has no descriptors left"));
        };
        let Ok(job) = job else {
            return Err(self.refuse("the starter was given a path or a variable with a zero byte"));
        };
        self.drains.set_vacated_max(job.results_waiting_max);
        self.job = Some(job);
        self.hello = Some(hello.clone());
        self.prepare_tmpdirs(hello);
        if hello.streams.unbuffered {
            self.streams.pass_on_at_once();
        }
        self.control.tell(&FromStarter::Ready { pid: std::process::id() });
        missing.into_iter().for_each(|line| self.control.notice(line));
        self.begin_confinement(hello);
        self.want_group();
        self.listen_for_visits(hello.job);
        if !self.is_script() {
            self.stayers.listen(hello.job);
        }
        Ok(())
    }

    fn on_launch(&mut self, launch: Box<Launch>) -> Result<(), Gone> {
        if self.job.is_none() {
            return Err(self.refuse("the starter was told to launch before it knew the job"));
        }
        if let Some(launch) = self.admit(launch)? {
            self.begin_attempt(launch);
        }
        Ok(())
    }

    pub(super) fn launch_late(&mut self) {
        let mut launches = 0;
        while launches < LAUNCHES_A_TURN_MAX
            && let Some(launch) = self.next_late()
        {
            launches += 1;
            self.begin_attempt(launch);
        }
        if let Some(gang) = self.next_late_gang() {
            self.on_gang(*gang);
        }
    }

    fn begin_attempt(&mut self, launch: Box<Launch>) {
        let (subtask, attempt) = (launch.subtask, launch.attempt);
        let after = launch.after.and_then(|(subtask, attempt)| self.table.of_subtask(subtask, attempt));
        let Some(key) = self.table.add(launch) else {
            self.control
                .notice(format!("subtask {subtask} runs already; attempt {attempt} was not launched"));
            return;
        };
        // An attempt that has ended, and only has to be reported, need not be waited for.
        match after.filter(|ahead| self.table.get(*ahead).is_some_and(|entry| entry.state.holds_cores())) {
            Some(ahead) => {
                let ahead = self.table.last_behind(ahead);
                self.table.follow(ahead, key);
                if self.offer_follower(ahead) {
                    return;
                }
                // No process is held behind an attempt that waits itself: if that one is stopped, this one
                // must not start.
                let is_launched = |entry: &&Entry| !matches!(entry.state, State::Following | State::Held);
                let forerunner = self.table.get(ahead).filter(is_launched).and_then(|entry| entry.process);
                if forerunner.is_some_and(|forerunner| self.try_hold(key, forerunner.pid)) {
                    self.on_event(key, Event::Made);
                }
            }
            None => self.on_event(key, Event::Freed),
        }
    }
}
