//! The manual pages, the tutorial and the installation steps, typed as they are written.

mod architecture;
mod first_examples;
mod fortran;
mod help;
mod howto;
mod installs;
mod pages;
mod systemd_guide;
mod trust;
mod tutorial;
