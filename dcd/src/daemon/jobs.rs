//! The jobs of this node: opening them, passing on orders, closing them, and carrying out their [`Want`]s.

use super::job::{Job, Want};
use super::{Answer, Daemon, Open, Talk, acts, job_files};
use crate::starters::Site;
use dc_model::JobUuid;
use dc_model::cluster::node::FromNode;
use dc_model::codec::DecodeError;
use dc_model::shown::plain;
use dc_model::wire::{FrameBuffer, Hello, ToStarter};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use tracing::{debug, info, warn};

impl Daemon {
    pub(super) fn on_open(
        &mut self,
        uuid: JobUuid,
        id: u64,
        uid: u32,
        record: Vec<u8>,
        hello: &[u8],
        now: u64,
    ) {
        let cannot = |why: String, of_user| FromNode::CannotOpen { job: uuid, why, of_user };
        let own = nix::unistd::geteuid().as_raw();
        if uid != own && self.exec.is_none() {
            let why = format!(
                "it is user {uid}'s, and this node's dcd runs everything as user {own}: for jobs of other users it needs node.exec"
            );
            warn!(job = %uuid, "cannot be opened: {why}");
            return self.send(&cannot(why, true), now);
        }
        let mut hello = match read_hello(hello) {
            Ok(hello) => hello,
            Err(error) => return self.lose(format!("it sent a starter's first message that {error}"), now),
        };
        if hello.job != uuid {
            return self.lose("it sent a starter's first message of another job".to_owned(), now);
        }
        hello.env.extend(self.vouch.clone().map(String::into_bytes));
        if hello.env.iter().any(|var| var.starts_with(super::RESUMED_VARIABLE.as_bytes())) {
            self.waiting.resumed.insert(uuid);
        }
        let asked = std::mem::replace(&mut hello.host, self.facts.inventory.host.clone());
        hello.host.enforced.memory |= asked.enforced.memory;
        hello.host.is_script = asked.is_script;
        if hello.host.enforced.scripts {
            hello.host.enforced.memory |= asked.enforced.scripts;
            hello.host.step_bytes = asked.step_bytes;
        }
        let named = (!hello.spool.is_empty()).then(|| PathBuf::from(OsStr::from_bytes(&hello.spool)));
        if named.is_none() {
            let dir = self.state.job(uuid);
            let spool = self.shared_dir().map_or(dir, |shared| shared.join(uuid.to_string()));
            hello.spool = spool.as_os_str().as_bytes().to_vec();
        }
        let files = match job_files::take(&mut hello, &self.state.job(uuid)) {
            Ok(files) => files,
            Err(why) => {
                warn!(job = %uuid, "cannot be opened: {why}");
                return self.send(&cannot(why, false), now);
            }
        };
        let open = Open { id, uid, record, named, hello, files, orders: Vec::new() };
        match self.jobs.get(&uuid) {
            None => {
                info!(job = %uuid, id, "opens");
                self.open(uuid, open, now);
            }
            Some(job) if job.is_closing() => drop(self.reopen.insert(uuid, open)),
            Some(_) => debug!(job = %uuid, "is open already"),
        }
    }

    pub(super) fn open(&mut self, uuid: JobUuid, open: Open, now: u64) {
        if self.hooks.is_in_epilog(uuid) {
            return drop(self.reopen.insert(uuid, open));
        }
        self.left.remove(&uuid);
        let number = self.next_number();
        let exe = self.starter.clone();
        let by = self.exec.as_ref().map(|exec| (exec, open.uid));
        let site = Site::new(uuid, self.state.job(uuid), by);
        let opening = acts::Opening {
            site: site.clone(),
            words: self.state.words(),
            record: open.record,
            number,
            exe,
            binds: !self.settings.synthetic,
            shared: self.shared_dir().filter(|_| open.named.is_none()),
            named: open.named,
        };
        if !site.is_others() {
            self.copies.on_job(&site);
        }
        self.jobs.insert(uuid, Job::opening(site, number, open.hello, self.terms));
        let (files, copies) = (self.files_of(open.files, open.uid), self.copies.clone());
        self.after_prolog(uuid, open.id, open.uid, move || {
            let opened = acts::open(&opening, &files);
            if opened.is_ok() && opening.site.is_others() {
                copies.on_job(&opening.site);
            }
            Answer::Opened { job: uuid, opened }
        });
        self.on_ordered(uuid, open.orders, now);
    }

    pub(super) fn on_orders(&mut self, uuid: JobUuid, orders: Vec<ToStarter>, now: u64) {
        if let Some(open) = self.reopen.get_mut(&uuid) {
            return open.orders.extend(orders);
        }
        let allowed = self.facts.allowed();
        if !self.with_job(uuid, now, |job, wants| job.on_orders(orders, &allowed, wants)) {
            debug!(job = %uuid, "an order for a job that is not open here");
        }
    }

    pub(super) fn on_close(&mut self, uuid: JobUuid, remove: bool, now: u64) {
        self.reopen.remove(&uuid);
        self.left.remove(&uuid);
        self.waiting.drop_job(uuid);
        self.copies.on_closed(uuid, remove);
        if self.with_job(uuid, now, |job, _| job.on_close(remove, now)) {
            return;
        }
        let mut wants = Vec::new();
        let dir = self.state.job(uuid);
        let Ok(site) = Site::of(uuid, dir.clone(), self.exec.as_ref()) else {
            // The job has no directory here, or only an empty one that a crash left.
            return self.send(&FromNode::Closed { job: uuid, asked: true }, now);
        };
        let dead = Job::dead(site, Some(remove), &mut wants);
        self.jobs.insert(uuid, dead);
        self.perform(uuid, &mut wants, now);
    }

    /// Applies `act` to a job and carries out the resulting wants. Returns whether the job exists.
    pub(super) fn with_job(
        &mut self,
        uuid: JobUuid,
        now: u64,
        act: impl FnOnce(&mut Job, &mut Vec<Want>),
    ) -> bool {
        let Some(job) = self.jobs.get_mut(&uuid) else { return false };
        let mut wants = Vec::new();
        act(job, &mut wants);
        self.perform(uuid, &mut wants, now);
        true
    }

    /// Carries out a job's wants.
    pub(super) fn perform(&mut self, uuid: JobUuid, wants: &mut Vec<Want>, now: u64) {
        for want in wants.drain(..) {
            match want {
                Want::Tell(message) => {
                    if matches!(self.talk, Talk::Welcome { .. }) {
                        self.send(&message, now);
                    }
                }
                Want::Left(ends) => {
                    let left = super::left::Left { ends, since_ns: now };
                    if matches!(self.talk, Talk::Welcome { is_settled: true, .. }) {
                        left.messages(uuid, now).iter().for_each(|message| self.send(message, now));
                    }
                    self.left.insert(uuid, left);
                }
                Want::Bury(burial) => {
                    let (words, shared) = (self.state.words(), self.shared_dir());
                    self.works.start(move || {
                        let (job, did_remove) = (burial.site.job(), burial.remove);
                        let buried = acts::bury(&burial, &words);
                        if let (Some(shared), true, true) = (shared, did_remove, buried.is_ok()) {
                            acts::remove_shared(&shared, job);
                        }
                        let ends =
                            if did_remove { Vec::new() } else { crate::starters::ends::load(&burial.site) };
                        Answer::Buried { job, did_remove, buried, ends }
                    });
                }
                Want::Reach(site) => self.works.start(move || {
                    let job = site.job();
                    Answer::Reached { job, reached: site.connect() }
                }),
                Want::Log(line) => warn!(job = %uuid, "{}", plain(&line)),
                Want::Done => self.done += 1,
                Want::Input(want) => self.streams.want(uuid, want),
                Want::Renew => self.lose("begun anew: a connection to a starter was lost".to_owned(), now),
            }
        }
        if self.jobs.get(&uuid).is_some_and(Job::is_gone) {
            self.jobs.remove(&uuid);
            debug!(job = %uuid, "is not here any more");
            self.run_epilog(uuid);
            if let Some(open) = self.reopen.remove(&uuid) {
                self.open(uuid, open, now);
            }
        }
    }
}

fn read_hello(frame: &[u8]) -> Result<Box<Hello>, DecodeError> {
    let mut buffer = FrameBuffer::default();
    buffer.push(frame);
    let hello = match buffer.next_frame()? {
        Some((kind, body)) => ToStarter::decode(kind, body)?,
        None => return Err(DecodeError::Short),
    };
    match hello {
        ToStarter::Hello(hello) if !buffer.is_partial() => Ok(hello),
        _ => Err(DecodeError::Unknown("first message")),
    }
}
