//! The figures, one file each: measure, print a table and the targets, return the values for the JSON object.

pub mod books;
pub mod cluster;
pub mod commands;
pub mod decide;
pub mod enforce;
pub mod executor;
pub mod flood;
pub mod gang;
pub mod gather;
pub mod held;
pub mod items;
pub mod kills;
pub mod launch;
pub mod learned;
pub mod many;
pub mod mask;
pub mod mpi;
pub mod next;
pub mod order;
pub mod restart;
pub mod slurm;
pub mod split;
pub mod start;
pub mod submit;
pub mod tiles;
pub mod web;
