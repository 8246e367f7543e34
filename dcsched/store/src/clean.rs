//! Removes files that newer snapshots made obsolete, keeping one generation behind the newest: that snapshot,
//! and every segment with a record after it.

use crate::{ClusterUuid, StoreError, layout, read, snapshot};
use dc_sys::files::OpenDir;

/// Removes obsolete snapshots and segments, and returns their number. Leftovers of a crash are removed by the next
/// call.
pub(crate) fn remove_obsolete_files(dir: &OpenDir, cluster: ClusterUuid) -> Result<usize, StoreError> {
    let (snapshots, segments) = read::list_file_numbers(dir)?;
    // Only readable snapshots count as generations: the newest, and the one to fall back to.
    let mut whole = snapshots.iter().rev().filter_map(|n| snapshot::scan(dir, cluster, *n, |_| ()).ok());
    let (Some(_newest), Some(kept)) = (whole.next(), whole.next()) else { return Ok(0) };
    let mut removed = 0;
    for number in snapshots.iter().filter(|number| **number < kept.position.number) {
        removed += usize::from(dir.remove(layout::snapshot_name(*number))?);
    }
    // A segment is obsolete if the next one begins at or before the kept snapshot's record.
    for pair in segments.windows(2) {
        let [older, next] = pair else { continue };
        let is_obsolete = read::read_segment_header(dir, cluster, *next)?
            .is_ok_and(|header| header.before.seq <= kept.position.seq);
        if !is_obsolete {
            break;
        }
        removed += usize::from(dir.remove(layout::segment_name(*older))?);
    }
    if removed > 0 {
        dir.sync()?;
    }
    Ok(removed)
}
