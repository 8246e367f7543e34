//! The places where cells were seen to be very dear. A spot or a line goes on in the blocks beside them.

use dc_model::GridBlock;
use std::collections::VecDeque;

/// How many places are remembered. Each cut reads all of them.
const PLACES_MAX: usize = 1024;

#[derive(Clone, Default, Debug)]
pub(super) struct DearPlaces {
    /// Blocks, each with the time of one of its cells in ns, the oldest first.
    places: VecDeque<(GridBlock, f64)>,
}

impl DearPlaces {
    pub fn add(&mut self, block: GridBlock, cell_ns: f64) {
        if self.places.len() == PLACES_MAX {
            self.places.pop_front();
        }
        self.places.push_back((block, cell_ns));
    }

    /// The longest time of a cell in the places that a block touches; 0 if it touches none.
    pub fn cell_ns_beside(&self, block: GridBlock) -> f64 {
        let touches = |place: GridBlock| {
            place.x0 <= block.x1 && block.x0 <= place.x1 && place.y0 <= block.y1 && block.y0 <= place.y1
        };
        self.places.iter().filter(|(place, _)| touches(*place)).map(|(_, ns)| *ns).fold(0.0, f64::max)
    }
}
