//! `dcsched restore`: makes an older state safe to run. The cluster kept running after the backup, so the next epochs,
//! job ids and attempt numbers may have been used, and its jobs may have run.

use super::unpack::UnpackedBackup;
use super::verify::{VerifiedState, verify_state};
use super::{exists, set_umask_and_block_sigxfsz, unix_time};
use crate::cli::state_paths::{StatePathArgs, StatePaths};
use crate::cli::{CliError, print_notice};
use dc_model::cluster::ClusterRecord;
use dc_model::cluster::control::ControlRecord;
use dc_model::{JobId, exit};
use dc_sys::files::{FileError, FileOp, OpenDir, RealDisk, escaped};
use dcsched::daemon::journal::records;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const JOB_IDS_SKIPPED_BASE: u64 = 1_000_000;
const JOB_IDS_SKIPPED_PER_S: u64 = 100;
const ATTEMPT_NUMBERS_SKIPPED_BASE: u64 = 1000;
/// Maximum number of job ids that a restore skips. This limit and the next leave numbers for later restores.
const JOBS_SKIPPED_MAX: u64 = 1_000_000_000_000;
const ATTEMPTS_SKIPPED_MAX: u64 = 100_000_000;
/// Timeout for probing whether an old scheduler still listens.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub struct RestoreArgs {
    #[command(flatten)]
    place: StatePathArgs,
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

pub fn run(args: &RestoreArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    set_umask_and_block_sigxfsz()?;
    // Opened before root becomes the scheduler's user, who may be unable to read it.
    let source = args.file.as_deref().map(open_archive).transpose()?;
    let place = args.place.resolve_as_owner()?;
    if args.standby {
        return restore_as_standby(&place, source, out);
    }
    if let Some(address) = place.addresses.iter().find(|address| is_scheduler_reachable(address)) {
        return Err(CliError::message(format!(
            "a scheduler still answers at {address}: stop it before a restore"
        )));
    }
    let report = match source {
        Some((name, source)) => {
            let unpacked = UnpackedBackup::read(&place, &name, source)?;
            let report =
                record_restore(args, &place, verify_state(&unpacked.effective_paths()?)?, unpacked.taken_s)?;
            unpacked.install(false)?.iter().for_each(|warning| print_notice(warning));
            report
        }
        None => {
            let verified = verify_state(&place)?;
            let taken_s = estimate_copy_time_s(&verified)?;
            record_restore(args, &place, verified, taken_s)?
        }
    };
    print_notice(
        "keys that were revoked after the backup may be trusted again: check dcsched peers before the start",
    );
    writeln!(out, "{report}")?;
    Ok(exit::OK)
}

/// Restores the state of a fail-over standby. No job ids are skipped and no jobs held, because the log in etcd has all
/// later records.
fn restore_as_standby(
    place: &StatePaths,
    source: Option<(String, Box<dyn Read>)>,
    out: &mut dyn Write,
) -> Result<u8, CliError> {
    let unpacked = source.map(|(name, source)| UnpackedBackup::read(place, &name, source)).transpose()?;
    let store = match &unpacked {
        Some(unpacked) => verify_state(&unpacked.effective_paths()?)?.store,
        None => verify_state(place)?.store,
    };
    let cluster = store.cluster();
    store.restore_as_member()?;
    for warning in unpacked.map(|it| it.install(true)).transpose()?.unwrap_or_default() {
        print_notice(&warning);
    }
    writeln!(
        out,
        "{}: a standby of cluster {cluster}; start dcsched with [failover] in dc.toml",
        escaped(&place.state)
    )?;
    Ok(exit::OK)
}

/// Opens the archive and returns it with its name for messages.
fn open_archive(path: &Path) -> Result<(String, Box<dyn Read>), CliError> {
    if path != Path::new("-") {
        let file = File::open(path).map_err(|error| FileError::io(FileOp::Open, path, error))?;
        return Ok((escaped(path).to_string(), Box::new(file)));
    }
    if io::stdin().is_terminal() {
        return Err(CliError::message("standard input is a terminal: redirect it, or name a file"));
    }
    Ok(("standard input".to_owned(), Box::new(io::stdin())))
}

/// Detects a running scheduler that the lock misses: one on another host, or one whose directory was moved away.
fn is_scheduler_reachable(address: &dc_config::ServiceEndpoint) -> bool {
    match address {
        dc_config::ServiceEndpoint::Unix(path) => {
            dc_net::dial_local(path, &dc_net::LocalSocketPolicy::Everyone).is_ok()
        }
        dc_config::ServiceEndpoint::Tcp(at) => {
            let mut addresses = (at.host.as_str(), at.port).to_socket_addrs().into_iter().flatten();
            addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
        }
    }
}

/// Estimates when a state directory was copied, in seconds since 1970. Copying may renew the times of files, so the
/// time of the last submission counts if it is earlier; the scheduler's time axis begins in 1970 too.
fn estimate_copy_time_s(VerifiedState { store, core, .. }: &VerifiedState) -> Result<u64, CliError> {
    let submitted_ns = core.tables().last_submission_time().filter(|ns| *ns > 0).unwrap_or(u64::MAX);
    Ok(unix_time(store.modified()?).min(Duration::from_nanos(submitted_ns)).as_secs())
}

/// Waits for the next full second and returns it, so that no two restores get the same epoch and ids.
fn wait_for_next_second() -> u64 {
    let now = unix_time(SystemTime::now());
    let next = Duration::from_secs(now.as_secs() + 1);
    std::thread::sleep(next - now);
    next.as_secs()
}

/// Drops the join tokens and records the restore in the journal. Returns the text for the user.
fn record_restore(
    args: &RestoreArgs,
    place: &StatePaths,
    verified: VerifiedState,
    taken_s: u64,
) -> Result<String, CliError> {
    let VerifiedState { store, core, aux_state, last_job } = verified;
    let cluster = store.cluster();
    let now_s = wait_for_next_second();
    let epoch_min = u32::try_from(now_s)
        .map_err(|_| CliError::message("this host's clock is past the year 2106: set it, then restore"))?;
    if taken_s > now_s {
        print_notice("the backup is dated in the future, so its age counts as 0: check this host's clock");
    }
    let age_s = now_s.saturating_sub(taken_s);
    let skipped_jobs = args.skip_jobs.unwrap_or(JOB_IDS_SKIPPED_BASE + JOB_IDS_SKIPPED_PER_S * age_s);
    let last_job = last_job.saturating_add(skipped_jobs);
    let attempts =
        args.skip_attempts.unwrap_or(ATTEMPT_NUMBERS_SKIPPED_BASE + age_s).min(ATTEMPTS_SKIPPED_MAX) as u32;
    let mut records = records::encode(&ClusterRecord::Restored { last_job: JobId(last_job), attempts });
    let record = ControlRecord::TaskNumbersSkipped { count: skipped_jobs };
    records.extend(records::encode(&ClusterRecord::Control { record }));
    // Whether jobs kept running after the backup is unknown, so that time counts as a pause.
    let [taken, until] = [taken_s, now_s].map(|seconds| seconds.saturating_mul(1_000_000_000));
    for (job, began) in core.tables().launched_jobs() {
        records.extend(records::encode(&ClusterRecord::Paused {
            job,
            until,
            ns: until.saturating_sub(taken.max(began)),
        }));
    }
    records.extend(aux_state.cron.records_skipping_runs_until(now_s));
    // A token in the copy may have been used since.
    if exists(&place.tokens)? {
        let (dir, name) = OpenDir::open_parent_on(Arc::new(RealDisk), &place.tokens)?;
        dir.remove(name).and_then(|_| dir.sync())?;
    }
    let epoch = store.restore(epoch_min, &records)?;
    Ok(format!(
        "{}: cluster {cluster} is restored as it was {age_s} s ago, in epoch {epoch}\n\
         job numbers continue after {last_job}; {attempts} attempt numbers are skipped\n\
         missed cron runs are skipped; join tokens are dropped\n\
         unfinished jobs are held, since they may have run: start dcsched, then dcctl release or dccancel them",
        escaped(&place.state)
    ))
}
