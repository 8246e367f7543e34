//! Encodings of dc's small values, shared by all formats. Files contain them, so these bytes never change.

use super::ByteFormat;
use crate::job::Array;
use crate::{Attempt, CpuSet, JobId, JobUuid, LaunchStage, MpiFamily, NodeId, Rank, Restart, SubtaskId};
use crate::{layout, layouts};

layout!([F: ByteFormat] F: SubtaskId, 4, |id, w| w.u32(id.0), |r| r.u32().map(SubtaskId));
layout!([F: ByteFormat] F: Attempt, 4, |id, w| w.u32(id.0), |r| r.u32().map(Attempt));
layout!([F: ByteFormat] F: Rank, 4, |id, w| w.u32(id.0), |r| r.u32().map(Rank));
layout!([F: ByteFormat] F: NodeId, 4, |id, w| w.u32(id.0), |r| r.u32().map(NodeId));
layout!([F: ByteFormat] F: JobId, 8, |id, w| w.u64(id.0), |r| r.u64().map(JobId));
layout!([F: ByteFormat] F: JobUuid, 16, |id, w| w.raw(&id.0), |r| r.array().map(JobUuid));
layout!([F: ByteFormat] F: CpuSet, 4, |cpus, w| cpus.encode(w), |r| CpuSet::decode(r));
layout!([F: ByteFormat] F: Array, 16, |array, w| array.encode(w), |r| Array::decode(r));
layout!([F: ByteFormat] F: LaunchStage, 1,
    |stage, w| w.u8(*stage as u8),
    |r| LaunchStage::from_number(r.u8()?).ok_or(super::DecodeError::Unknown("launch stage")));

layouts! { [F: ByteFormat] F;
    struct Restart { attempt, step }
    enum MpiFamily: u8, "MPI" { 1 => OpenMpi, 2 => Mpich, 3 => Pmi, 4 => Pmix }
}
