//! The C library, from C, Fortran and Python.

mod build;
mod c;
mod fortran;
mod next;
mod ocean;
mod python;
