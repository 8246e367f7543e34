//! A job's durable state, as rebuilt from its journal, and its encoding.

pub(super) mod adjustments;
pub(super) mod archive;
pub(super) mod durable;
pub(super) mod durable_codec;
pub(super) mod subtask;
pub(super) mod subtask_codec;
