//! The methods of [`Daemon`](super::Daemon) that hand a message, an action or a due timer to the components, and their
//! events to the core. They fix the order of the effects, and keep no state of their own.

mod actions;
mod changes;
mod keys;
mod launches;
mod nodes;
mod queries;
mod requests;
mod services;
mod submissions;
