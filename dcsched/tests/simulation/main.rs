//! The simulators of one machine and of a site.

mod one_machine;
mod order;
