//! `dcsched restore`: makes an older state safe to run. The cluster kept running after the backup, so the next epochs,
//! job ids and attempt numbers may have been used, and its jobs may have run.

use super::backup::{exists, prepare_writing, since_1970};
use super::place::{Place, PlaceArgs};
use super::unpack::Unpacked;
use super::verify::{Verified, verify};
use super::{Failed, say};
use dc_model::cluster::ClusterRecord;
use dc_model::exit;
use dc_sys::files::{Dir, FileError, Linux, Op, shown};
use dcsched::daemon::records;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const JOBS_SKIPPED: u64 = 1_000_000;
const JOBS_SKIPPED_PER_S: u64 = 100;
const ATTEMPTS_SKIPPED: u64 = 1000;
/// Limits that leave numbers for later restores.
const JOBS_SKIPPED_MAX: u64 = 1_000_000_000_000;
const ATTEMPTS_SKIPPED_MAX: u64 = 100_000_000;
/// Timeout for probing whether an old scheduler still listens.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub struct Args {
    #[command(flatten)]
    place: PlaceArgs,
    /// Repair a state directory that was copied back, instead of reading an archive
    #[arg(long, group = "source")]
    in_place: bool,
    /// Make the state of a new member of a fail-over: nothing is skipped or held
    #[arg(long, conflicts_with_all = ["skip_jobs", "skip_attempts"])]
    standby: bool,
    /// Job numbers to skip [default: a million, and 100 for each second of the backup's age]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=JOBS_SKIPPED_MAX))]
    skip_jobs: Option<u64>,
    /// Attempt numbers to skip [default: 1000, and one for each second of the backup's age]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=ATTEMPTS_SKIPPED_MAX))]
    skip_attempts: Option<u64>,
    /// The archive that dcsched backup has written; - is standard input
    #[arg(value_name = "FILE", group = "source")]
    file: Option<PathBuf>,
}

pub fn run(args: &Args, out: &mut dyn Write) -> Result<u8, Failed> {
    prepare_writing()?;
    // Opened before root becomes the scheduler's user, who may be unable to read it.
    let source = args.file.as_deref().map(open).transpose()?;
    let place = args.place.place()?;
    if args.standby {
        return as_standby(&place, source, out);
    }
    if let Some(address) = place.addresses.iter().find(|address| answers(address)) {
        return Err(Failed::own(format!("a scheduler still answers at {address}: stop it before a restore")));
    }
    let report = match source {
        Some((name, source)) => {
            let unpacked = Unpacked::read(&place, &name, source)?;
            let report = renew(args, &place, verify(&unpacked.files()?)?, unpacked.taken_s)?;
            unpacked.install(false)?.iter().for_each(|warning| say(warning));
            report
        }
        None => {
            let verified = verify(&place)?;
            let taken_s = time_of_copy_s(&verified)?;
            renew(args, &place, verified, taken_s)?
        }
    };
    say("keys that were revoked after the backup may be trusted again: check dcsched peers before the start");
    writeln!(out, "{report}")?;
    Ok(exit::OK)
}

/// Restores a standby. Nothing is skipped or held, because the log in etcd has all later records.
fn as_standby(
    place: &Place,
    source: Option<(String, Box<dyn Read>)>,
    out: &mut dyn Write,
) -> Result<u8, Failed> {
    let unpacked = source.map(|(name, source)| Unpacked::read(place, &name, source)).transpose()?;
    let store = match &unpacked {
        Some(unpacked) => verify(&unpacked.files()?)?.store,
        None => verify(place)?.store,
    };
    let cluster = store.cluster();
    store.restore_as_member()?;
    for warning in unpacked.map(|it| it.install(true)).transpose()?.unwrap_or_default() {
        say(&warning);
    }
    writeln!(
        out,
        "{}: a standby of cluster {cluster}; start dcsched with [failover] in dc.toml",
        shown(&place.state)
    )?;
    Ok(exit::OK)
}

/// Opens the archive and returns it with its name for messages.
fn open(path: &Path) -> Result<(String, Box<dyn Read>), Failed> {
    if path != Path::new("-") {
        let file = File::open(path).map_err(|error| FileError::io(Op::Open, path, error))?;
        return Ok((shown(path).to_string(), Box::new(file)));
    }
    if io::stdin().is_terminal() {
        return Err(Failed::own("standard input is a terminal: redirect it, or name a file"));
    }
    Ok(("standard input".to_owned(), Box::new(io::stdin())))
}

/// Detects a running scheduler that the lock misses: one on another host, or one whose directory was moved away.
fn answers(address: &dc_config::Place) -> bool {
    match address {
        dc_config::Place::Unix(path) => UnixStream::connect(path).is_ok(),
        dc_config::Place::Tcp(at) => (at.host.as_str(), at.port)
            .to_socket_addrs()
            .is_ok_and(|mut all| all.any(|it| TcpStream::connect_timeout(&it, PATIENCE).is_ok())),
    }
}

/// Estimates when a directory was copied. Copying may renew the times of files, so the last submission counts
/// if it is earlier; the scheduler's time axis begins in 1970 too.
fn time_of_copy_s(Verified { store, core, .. }: &Verified) -> Result<u64, Failed> {
    let submitted_ns = core.last_submission().filter(|ns| *ns > 0).unwrap_or(u64::MAX);
    Ok(since_1970(store.modified()?).min(Duration::from_nanos(submitted_ns)).as_secs())
}

/// Waits for the next full second and returns it, so that no two restores get the same epoch and ids.
fn next_second() -> u64 {
    let now = since_1970(SystemTime::now());
    let next = Duration::from_secs(now.as_secs() + 1);
    std::thread::sleep(next - now);
    next.as_secs()
}

/// Drops the join tokens and records the restore in the journal. Returns the text for the user.
fn renew(args: &Args, place: &Place, verified: Verified, taken_s: u64) -> Result<String, Failed> {
    let Verified { store, core, noted, last_job } = verified;
    let (cluster, now_s) = (store.cluster(), next_second());
    let epoch_min = u32::try_from(now_s)
        .map_err(|_| Failed::own("this host's clock is past the year 2106: set it, then restore"))?;
    if taken_s > now_s {
        say("the backup is dated in the future, so its age counts as 0: check this host's clock");
    }
    let age_s = now_s.saturating_sub(taken_s);
    let last_job =
        last_job.saturating_add(args.skip_jobs.unwrap_or(JOBS_SKIPPED + JOBS_SKIPPED_PER_S * age_s));
    let attempts = args.skip_attempts.unwrap_or(ATTEMPTS_SKIPPED + age_s).min(ATTEMPTS_SKIPPED_MAX) as u32;
    let mut records = records::encode(&ClusterRecord::Restored { last_job, attempts });
    // Whether jobs kept running after the backup is unknown, so that time counts as a pause.
    let [taken, until] = [taken_s, now_s].map(|seconds| seconds.saturating_mul(1_000_000_000));
    for (job, began) in core.launched() {
        records.extend(records::encode(&ClusterRecord::Paused {
            job,
            until,
            ns: until.saturating_sub(taken.max(began)),
        }));
    }
    records.extend(noted.cron.skip_until(now_s));
    // A token in the copy may have been used since.
    if exists(&place.tokens)? {
        let (dir, name) = Dir::parent_on(Arc::new(Linux), &place.tokens)?;
        dir.remove(name).and_then(|_| dir.sync())?;
    }
    let epoch = store.restore(epoch_min, &records)?;
    Ok(format!(
        "{}: cluster {cluster} is restored as it was {age_s} s ago, in epoch {epoch}\n\
         job numbers continue after {last_job}; {attempts} attempt numbers are skipped\n\
         missed cron runs are skipped; join tokens are dropped\n\
         unfinished jobs are held, since they may have run: start dcsched, then dcctl release or dccancel them",
        shown(&place.state)
    ))
}
