//! The halo of a block: the cells around it that a stencil reads.

use dc_model::GridBlock;
use std::fmt;
use std::str::FromStr;
use thiserror::Error;

/// A halo's width and periodic axes. As text: the width, then a blank and the periodic axes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HaloSpec {
    /// Cells on each side.
    pub width: u16,
    pub periodic: PeriodicAxes,
}

/// The axes whose ends are neighbours.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PeriodicAxes {
    pub x: bool,
    pub y: bool,
}

/// A block with its halo, which extends beyond the grid only on periodic axes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HaloBlock {
    pub x0: i64,
    pub y0: i64,
    pub x1: i64,
    pub y1: i64,
}

impl HaloSpec {
    pub const NONE: Self = Self { width: 0, periodic: PeriodicAxes { x: false, y: false } };

    /// Widens a block by the halo, in a grid of `nx` × `ny` cells.
    #[must_use]
    pub fn expand_block(self, block: GridBlock, nx: u32, ny: u32) -> HaloBlock {
        let widen = |from: u32, to: u32, side: u32, is_periodic: bool| {
            let (from, to) = (i64::from(from) - i64::from(self.width), i64::from(to) + i64::from(self.width));
            if is_periodic { (from, to) } else { (from.max(0), to.min(side.into())) }
        };
        let (x0, x1) = widen(block.x0, block.x1, nx, self.periodic.x);
        let (y0, y1) = widen(block.y0, block.y1, ny, self.periodic.y);
        HaloBlock { x0, y0, x1, y1 }
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (width, periodic) = match text.split_once(' ') {
            Some((width, axes)) => (width, axes.parse().ok()?),
            None => (text, PeriodicAxes::default()),
        };
        Some(Self { width: width.parse().ok()?, periodic })
    }
}

impl HaloBlock {
    #[must_use]
    pub fn width(&self) -> u64 {
        self.x1.abs_diff(self.x0)
    }

    #[must_use]
    pub fn height(&self) -> u64 {
        self.y1.abs_diff(self.y0)
    }

    #[must_use]
    pub fn area(&self) -> u64 {
        self.width().saturating_mul(self.height())
    }
}

/// Text that names no periodic axes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("the axes are x, y or xy")]
pub struct BadPeriodicAxes;

impl FromStr for PeriodicAxes {
    type Err = BadPeriodicAxes;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "x" | "y" | "xy" => Ok(Self { x: text.contains('x'), y: text.contains('y') }),
            _ => Err(BadPeriodicAxes),
        }
    }
}

impl fmt::Display for HaloSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let axes = match (self.periodic.x, self.periodic.y) {
            (false, false) => "",
            (true, false) => " x",
            (false, true) => " y",
            (true, true) => " xy",
        };
        write!(f, "{}{axes}", self.width)
    }
}

impl fmt::Display for HaloBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.x0, self.y0, self.x1, self.y1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_periodic_axes_reach_beyond_the_grid() {
        let block = GridBlock { x0: 0, y0: 1, x1: 9, y1: 4 };
        for (text, around) in
            [("2", "0 0 10 5"), ("2 x", "-2 0 11 5"), ("2 y", "0 -1 10 6"), ("1 xy", "-1 0 10 5")]
        {
            let halo = HaloSpec::parse(text).unwrap();
            assert_eq!(
                (halo.to_string(), halo.expand_block(block, 10, 5).to_string()),
                (text.into(), around.into())
            );
        }
        assert_eq!(HaloSpec::parse("1 z"), None);
    }
}
