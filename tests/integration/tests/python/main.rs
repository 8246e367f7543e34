//! Python kernels and the Python executor.

mod executor;
mod kernel;
