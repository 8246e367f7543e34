//! How near each other the nodes of a script, or of each task of an array, must be.

use crate::codec::ByteFormat;
use crate::layouts;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct NearnessRequest {
    /// `--contiguous`: the nodes follow each other in the order of the cluster's names.
    pub is_contiguous: bool,
    /// `--switches`: the most switches that the nodes hang on; 0: any number.
    pub switches_max: u32,
    /// How long the job waits for so few switches. The scheduler lowers it to the site's maximum, which is also the
    /// default.
    pub switch_wait_s: Option<u32>,
}

// Messages and files have the same layout.
layouts! { [F: ByteFormat] F;
    struct NearnessRequest { is_contiguous, switches_max, switch_wait_s }
}
