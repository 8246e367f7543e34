//! The node daemon of dc. It only carries out orders; scheduling decisions are made elsewhere.
//!
//! Imports point one way: [`doctor`] → [`daemon`] → [`data`] → the crate [`dc_starter`].

pub mod daemon;
pub mod data;
pub mod doctor;
