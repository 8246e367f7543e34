//! The C library, from C, Fortran and Python.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod build;
mod c;
mod fortran;
mod next;
mod ocean;
mod python;
