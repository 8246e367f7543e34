//! The simulator of a site behind `dcsched simulate`.

mod random;
pub mod sacct;
pub mod site;

pub use random::SimRng;
