//! Several schedulers of one cluster, of which one leads.

pub mod doorman;
