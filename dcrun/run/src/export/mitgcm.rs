//! MITgcm's `data.exch2` with the list of blank tiles. Tiles are numbered from 1: facet by facet, row by row.

use super::{PlanExport, PlanExportError};
use crate::request::{DomainSplit, SubtaskSource};
use dc_domain::Domain;
use std::io::Write;

/// The cells that MITgcm is taken to add on each side of a tile, when a size is chosen.
const OVERLAP_CELLS: u64 = 4;
const TILES_MAX: u64 = 1 << 22;
const NUMBERS_PER_LINE: usize = 12;
/// The columns and rows of a facet or a tile.
type Sides = (u32, u32);

struct Facets<'a> {
    domain: &'a Domain,
    sides: Vec<Sides>,
    /// Whether the file has them side by side. Otherwise it has all cells of one after all of the other.
    are_side_by_side: bool,
}

impl<'a> Facets<'a> {
    fn new(domain: &'a Domain, given: &[Sides]) -> Result<Self, PlanExportError> {
        let (nx, ny) = (domain.nx(), domain.ny());
        let side = nx.min(ny);
        let usual = match (given, nx.max(ny) / side, nx.max(ny) % side) {
            ([], 6, 0) => Some(vec![format!("{side}x{side}"); 6].join(",")),
            ([], 13, 0) if nx < ny => {
                Some(format!("{0}x{1},{0}x{1},{0}x{0},{1}x{0},{1}x{0}", side, 3 * side))
            }
            _ => None,
        };
        if let Some(usual) = usual {
            return Err(refused(format!(
                "this grid may have several facets: give --facets {usual}, or {nx}x{ny} if it has one"
            )));
        }
        let sides = if given.is_empty() { vec![(nx, ny)] } else { given.to_vec() };
        let are_side_by_side = sides.iter().map(|it| u64::from(it.0)).sum::<u64>() == u64::from(nx)
            && sides.iter().map(|it| it.1).max() == Some(ny);
        let cells: u128 = sides.iter().map(|it| u128::from(it.0) * u128::from(it.1)).sum();
        if !are_side_by_side && cells != u128::from(domain.full_block().area()) {
            return Err(refused(format!(
                "the facets have {cells} cells, and the grid {nx} x {ny}: correct --facets"
            )));
        }
        Ok(Self { domain, sides, are_side_by_side })
    }

    fn fits(&self, (width, height): Sides) -> bool {
        let tiles = self.domain.full_block().area() / (u64::from(width) * u64::from(height));
        tiles <= TILES_MAX && self.sides.iter().all(|it| it.0 % width == 0 && it.1 % height == 0)
    }

    /// Whether each tile has an effective cell.
    fn wet_tiles(&self, (width, height): Sides) -> Vec<bool> {
        let (row_cells, mut first, mut all) = (u64::from(self.domain.nx()), 0, Vec::new());
        for &(nx, ny) in &self.sides {
            let stride = if self.are_side_by_side { row_cells } else { nx.into() };
            let is_wet = |x: u32, y: u32| {
                let at = first + u64::from(y) * stride + u64::from(x);
                self.domain.is_effective((at % row_cells) as u32, (at / row_cells) as u32)
            };
            for (x0, y0) in (0..ny)
                .step_by(height as usize)
                .flat_map(|y| (0..nx).step_by(width as usize).map(move |x| (x, y)))
            {
                all.push((y0..y0 + height).any(|y| (x0..x0 + width).any(|x| is_wet(x, y))));
            }
            first += u64::from(nx) * if self.are_side_by_side { 1 } else { ny.into() };
        }
        all
    }

    /// The smallest tile, with its overlap, of which each rank can have one.
    fn best_tile(&self, ranks: u32) -> Option<Sides> {
        let divisors = |side: u32| (1..=side).filter(move |it| side.is_multiple_of(*it));
        let (nx, ny) = self.sides[0];
        let mut all: Vec<Sides> =
            divisors(nx).flat_map(|width| divisors(ny).map(move |height| (width, height))).collect();
        all.retain(|it| {
            self.fits(*it)
                && u64::from(it.0) * u64::from(it.1) >= self.domain.effective_cells() / u64::from(ranks)
        });
        all.sort_by_key(|it| (u64::from(it.0) + 2 * OVERLAP_CELLS) * (u64::from(it.1) + 2 * OVERLAP_CELLS));
        all.into_iter().find(|tile| {
            let wet = self.wet_tiles(*tile);
            (wet.iter().filter(|it| **it).count()..=wet.len()).contains(&(ranks as usize))
        })
    }
}

fn refused(why: String) -> PlanExportError {
    PlanExportError::Refused { format: "mitgcm", why }
}

pub(crate) fn write_blank_list(export: &PlanExport<'_>, out: &mut impl Write) -> Result<(), PlanExportError> {
    let (Some(domain), SubtaskSource::Domain { split, .. }) = (export.grid(), &export.job.work) else {
        return Err(refused("blank tiles need a grid: give --domain FILE".to_owned()));
    };
    let given = &export.job.split_options.facets;
    let facets = Facets::new(domain, given)?;
    let tile = match (*split, export.job.ranks) {
        (DomainSplit::Tiles { width, height }, _) => {
            Some((width, height)).filter(|tile| facets.fits(*tile)).ok_or_else(|| {
                format!("tiles of {width}x{height} must divide each facet, into at most {TILES_MAX}")
            })
        }
        (DomainSplit::Default, Some(ranks)) => facets
            .best_tile(ranks)
            .ok_or_else(|| format!("no size of tiles gives {ranks} ranks one each: give --split WxH")),
        _ => Err("give the size of tiles as --split WxH, or a number of ranks alone".to_owned()),
    };
    let (width, height) = tile.map_err(refused)?;
    let wet = facets.wet_tiles((width, height));
    let mut blank: Vec<usize> =
        (1..).zip(&wet).filter(|(_, is_wet)| !**is_wet).map(|(tile, _)| tile).collect();
    // All ranks have as many tiles, so some dry ones may have to stay.
    let ranks = match export.job.ranks {
        Some(ranks) => ranks as usize,
        None => wet.len() - blank.len(),
    };
    let computed = (wet.len() - blank.len()).next_multiple_of(ranks);
    let Some(blank_count) = wet.len().checked_sub(computed) else {
        return Err(refused(format!(
            "{} tiles cannot be shared equally by {ranks} ranks: give another -n",
            wet.len()
        )));
    };
    blank.truncate(blank_count);
    write!(out, "{}", export.source_comment().chars().take(160).collect::<String>().trim_end())?;
    writeln!(
        out,
        "\n# SIZE.h: sNx = {width}, sNy = {height}, nSx = {}, nSy = 1, nPx = {ranks}, nPy = 1",
        computed / ranks
    )?;
    // By default MITgcm has room for as many blank tiles as computed ones.
    if blank_count > computed {
        writeln!(out, "# W2_EXCH2_SIZE.h: W2_maxNbTiles = {}", wet.len())?;
    }
    writeln!(out, " &W2_EXCH2_PARM01")?;
    match given.len() {
        0 | 1 => writeln!(out, "  preDefTopol = 1,\n  dimsFacets = {}, {},", domain.nx(), domain.ny())?,
        _ => writeln!(out, "# Add the topology of the grid's own data.exch2.")?,
    }
    for (line, numbers) in blank.chunks(NUMBERS_PER_LINE).enumerate() {
        let numbers: String = numbers.iter().map(|number| format!(" {number},")).collect();
        writeln!(out, "  {}{numbers}", if line == 0 { "blankList =" } else { "" })?;
    }
    Ok(writeln!(out, " &")?)
}
