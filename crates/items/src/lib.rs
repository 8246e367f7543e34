//! The logic of `dcrun --items`, without I/O. The [`dispatcher`] in dcrun sends batches of items to nodes on request,
//! and puts the answers in order. The [`node_dispatcher`] on each node divides them among its workers. Both are state
//! machines (docs/design/item-states.md) that work on whole buffers: nothing is allocated per item.

mod answers;
pub mod batch;
pub mod dispatcher;
pub mod frame;
pub mod input;
pub mod log;
pub mod node_dispatcher;
mod reorder;
mod worker;

#[cfg(test)]
mod tests;

/// The maximum size of an item, an answer or a note (a message between a calling program and a worker), in bytes.
pub const ITEM_BYTES_MAX: usize = 64 << 20;

/// The exit status of dc's own errors.
const DC_ERROR_STATUS: u8 = 125;

/// How items and answers are delimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ItemFormat {
    Lines,
    Frames,
}

impl ItemFormat {
    #[must_use]
    pub fn from_framed(is_framed: bool) -> Self {
        if is_framed { Self::Frames } else { Self::Lines }
    }

    /// An item's name in messages. Lines count from 1, frames from 0.
    #[must_use]
    pub fn item_name(self, item: u64) -> String {
        match self {
            Self::Lines => format!("line {}", item.saturating_add(1)),
            Self::Frames => format!("item {item}"),
        }
    }
}
