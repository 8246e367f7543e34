//! The merge of a detached job. Its scheduler submits a job of the same user, which attaches to it on a node.

use super::SchedulerSession;
use crate::event_loop::DcrunSession;
use crate::prepare::cluster::PreparedClusterJob;
use crate::process_env::ProcessEnv;
use dc_client::ClusterError;
use dc_client::history::JobLogPath;
use dc_job::job::DurableSubtaskState;
use dc_model::cluster::data::SharedFileId;
use dc_model::job::{JobRecord, MergeKind};
use dc_model::notify::MERGE_DIRECTORIES_VARIABLE;
use dc_node_client::output_file::read_piece;
use dc_sys::files::{escaped, shared};
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// The arguments are dc.toml, dcrun and its arguments, which end with the job's number. Status 75 asks for another node.
/// The log keeps its random name if another user has taken the usual one.
const MERGE_SCRIPT: &str = r#"[ ! -e "$1" ] || export DC_CONFIG="$1"
dcrun=$2; shift 2; for job; do :; done
[ -x "$dcrun" ] || dcrun=$(command -v dcrun) || exit 75
log=dc-$job.merge
if [ -z "$(find "$log" -maxdepth 0 -type f -user "$(id -u)" -writable 2>/dev/null)" ]; then
    new=$(mktemp "$log.XXXXXXXX" 2>/dev/null) || exec "$dcrun" "$@"
    chmod =rw "$new"; mv -fT "$new" "$log" 2>/dev/null || log=$new
fi
"$dcrun" "$@" >>"$log" 2>&1; status=$?
[ -s "$log" ] || rm -f "$log"; exit $status"#;

/// What the file of a result takes beside the result.
const RESULT_OVERHEAD_BYTES: u64 = 4096;

#[derive(Debug, Error)]
pub(super) enum NoNodeMerge {
    #[error("{} is a stream of this host", escaped(.0))]
    Stream(PathBuf),
    #[error("no node sees {}", escaped(.0))]
    Unseen(PathBuf),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

fn directory_id(path: &Path) -> Option<SharedFileId> {
    Some(read_piece(&File::open(path).ok()?, 0, 0).ok()?.file)
}

/// The command by which a node merges a job. The scheduler appends the job's number.
pub(super) fn merge_command(
    job: &PreparedClusterJob,
    scheduler: &mut SchedulerSession,
    session: &DcrunSession<'_>,
) -> Result<Vec<Vec<u8>>, NoNodeMerge> {
    dc_client::enrol_for_nodes(&scheduler.nodes, &mut scheduler.connection, &scheduler.target)?;
    let mut directories = Vec::new();
    for directory in needed_directories(&job.prepared.record)? {
        let id = directory_id(directory).filter(|_| may_a_node_see(directory, scheduler));
        let id = id.ok_or_else(|| NoNodeMerge::Unseen(directory.to_owned()))?;
        directories.push((JobLogPath::from(directory), id.inode, id.disk));
    }
    let directories = serde_json::to_string(&directories).unwrap_or_default();
    let mut words: Vec<OsString> =
        vec!["/usr/bin/env".into(), format!("{MERGE_DIRECTORIES_VARIABLE}={directories}").into()];
    if scheduler.target.is_explicit {
        words
            .push(format!("{}={}", dc_config::SCHEDULER_VARIABLE, scheduler.target.display_address()).into());
    }
    words.extend(["/bin/sh", "-c", MERGE_SCRIPT, "merge"].map(OsString::from));
    words.push(match dc_config::find_config_file(&dc_config::UserDirs::from_environment()) {
        Ok(Some(config)) => session.at.cwd.join(config).into(),
        _ => OsString::new(),
    });
    words.push(std::env::current_exe().unwrap_or_default().into());
    if session.run_options.partial {
        words.push("--partial".into());
    }
    words.extend(["-q", "--attach"].map(OsString::from));
    Ok(words.into_iter().map(OsString::into_vec).collect())
}

fn needed_directories(record: &JobRecord) -> Result<BTreeSet<&Path>, NoNodeMerge> {
    let mut directories = BTreeSet::new();
    for target in &record.options.merges {
        if matches!(target.kind, MergeKind::Exec | MergeKind::Reduce) {
            directories.insert(record.cwd.as_path());
        } else if crate::merge::is_stream(&target.path) {
            return Err(NoNodeMerge::Stream(target.path.clone()));
        } else {
            directories.extend(target.path.parent());
        }
        if let Some(domain) = record.domain.as_ref().filter(|_| target.kind.is_grid()) {
            directories.extend(domain.file.path.parent());
        }
    }
    if record.options.has_kept_rows {
        directories.extend(Path::new(OsStr::from_bytes(&record.options.rows_file)).parent());
    }
    Ok(directories)
}

/// Asks the nodes for a new file in a directory. Returns false only if some have answered, and all of these lack it.
fn may_a_node_see(directory: &Path, scheduler: &SchedulerSession) -> bool {
    match super::sharing::DirectoryProbe::new(directory, scheduler) {
        Some(mut probe) => !probe.is_seen_nowhere(&scheduler.nodes),
        None => true,
    }
}

pub(super) fn is_merge_job() -> bool {
    std::env::var_os(MERGE_DIRECTORIES_VARIABLE).is_some()
}

/// The directory into which a job that merges copies the results. Dropping this removes it.
pub(super) struct MergeCopies(pub PathBuf);

impl MergeCopies {
    /// Chooses the merging job's own directory on its node, which the node removes even after a kill. If that is short of
    /// room, or on the file system of the home directory, a place beside a merged file may be better.
    pub(super) fn place(
        record: &JobRecord,
        subtasks: &[DurableSubtaskState],
        at: &ProcessEnv,
    ) -> Option<Self> {
        let mut places = vec![Path::new(at.var("DC_SPOOL")?).join(dc_spool::layout::MERGE_DIR)];
        let name = shared::unforeseen_name(Path::new(".dc-merge")).ok()?;
        for target in &record.options.merges {
            places.push(match target.kind {
                MergeKind::Exec | MergeKind::Reduce => record.cwd.join(&name),
                _ => target.path.with_file_name(&name),
            });
        }
        let results = subtasks.iter().filter_map(|subtask| subtask.result.as_deref());
        let own_bytes: u64 = results.map(|result| result.len + RESULT_OVERHEAD_BYTES).sum();
        let kept_rows = Path::new(OsStr::from_bytes(&record.options.rows_file)).metadata();
        // As much again is left for the merged file, or for the node's other jobs.
        let needed_bytes = 2 * (own_bytes + kept_rows.map_or(0, |file| file.len()));
        let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
        let home_device = at.var("HOME").and_then(|home| device(home.as_ref()));
        let drawbacks = |place: &PathBuf| {
            let parent = place.parent().unwrap_or(place);
            let is_read_only = nix::unistd::access(parent, nix::unistd::AccessFlags::W_OK).is_err();
            let disk = nix::sys::statvfs::statvfs(parent);
            let free_bytes =
                disk.map_or(0, |disk| disk.blocks_available().saturating_mul(disk.fragment_size()));
            (is_read_only, needed_bytes.saturating_sub(free_bytes), device(parent) == home_device)
        };
        places.into_iter().min_by_key(drawbacks).map(Self)
    }
}

impl Drop for MergeCopies {
    fn drop(&mut self) {
        // The directory does not exist if nothing was copied.
        let _ = dc_spool::Spool::remove_at(&self.0, &[]);
    }
}

/// In a job that merges: whether this node has the directories of the submitting host, and not others of their names.
pub(crate) fn sees_directories(at: &ProcessEnv) -> bool {
    let Some(listed) = at.var(MERGE_DIRECTORIES_VARIABLE) else { return true };
    let Ok(directories) = serde_json::from_slice::<Vec<(JobLogPath, u64, u64)>>(listed.as_bytes()) else {
        return false;
    };
    for (path, inode, disk) in directories {
        let path = PathBuf::from(path);
        if !matches!(directory_id(&path), Some(id) if id.is_same_file(SharedFileId { inode, disk })) {
            crate::messages::print_message(&format!(
                "a node cannot merge: its {} is missing, or another directory",
                escaped(&path)
            ));
            return false;
        }
    }
    true
}
