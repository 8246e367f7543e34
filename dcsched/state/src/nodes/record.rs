//! The journalled state of a node.

use dc_model::cluster::NodeSize;
use dc_model::codec::DecodeError;
use dc_model::layout;
use dc_model::stored::StoredFormat;

layout!(StoredFormat: NodeRecord, 9,
|NodeRecord { name, is_up, drain_reason, state_dir_id, size, moves_jobs }, w| {
    StoredFormat::put(name, w);
    w.u8(u8::from(*is_up) | u8::from(drain_reason.is_some()) << 1 | u8::from(state_dir_id.is_some()) << 2 | u8::from(size.is_some()) << 3
        | u8::from(*moves_jobs) << 4);
    w.bytes(drain_reason.as_deref().unwrap_or_default().as_bytes());
    state_dir_id.iter().for_each(|state_dir_id| w.raw(state_dir_id));
    size.iter().for_each(|size| StoredFormat::put(size, w));
},
|r| {
    let (name, bits, reason): (_, u8, _) = StoredFormat::get(r)?;
    let state_dir_id = if bits & 4 != 0 { Some(r.array()?) } else { None };
    let size = if bits & 8 != 0 { Some(StoredFormat::get(r)?) } else { None };
    let node_record = NodeRecord { name, is_up: bits & 1 != 0, drain_reason: (bits & 2 != 0).then_some(reason), state_dir_id, size, moves_jobs: bits & 16 != 0 };
    if bits > 31 { Err(DecodeError::Invalid("node")) } else { Ok(node_record) }
});

/// The journalled state of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRecord {
    pub name: String,
    pub is_up: bool,
    /// Why the node is drained, if it is. Nothing new starts there.
    pub drain_reason: Option<String>,
    /// ID of the state directory of the dcd that is registered under this name.
    pub state_dir_id: Option<[u8; 16]>,
    /// The node's hardware when it last registered; `None` if that was with an earlier release.
    pub size: Option<NodeSize>,
    /// The node is drained, and the jobs that can save leave it.
    pub moves_jobs: bool,
}
