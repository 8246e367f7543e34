//! dcweb's pages and REST interface.

mod browser;
mod rest;
