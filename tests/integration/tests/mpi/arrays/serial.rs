//! Random problems for stencil.c, and their serial solutions.

use dc_integration::random::TestRng;

/// A cell of the mesh has the neighbours at distances of 1 and of this, in a ring.
const MESH_STRIDE: i64 = 7;

#[derive(Debug)]
pub struct Problem {
    nx: i64,
    ny: i64,
    is_mesh: bool,
    effective: Vec<bool>,
    halo: i64,
    /// The flags that the kernel gives `dc_start`.
    pub flags: u64,
    levels: usize,
    values: usize,
}

impl Problem {
    pub fn random(random: &mut TestRng, is_mesh: bool) -> Self {
        let nx = if is_mesh { 150 } else { 50 } + random.below(30) as i64;
        let ny = if is_mesh { 1 } else { 3 + random.below(12) as i64 };
        let gaps = random.below(4);
        let effective = (0..nx * ny).map(|_| random.below(10) >= gaps).collect();
        Self {
            nx,
            ny,
            is_mesh,
            effective,
            halo: 1 + random.below(5) as i64,
            flags: if is_mesh { 0 } else { random.below(4) } + if random.below(3) == 0 { 4 } else { 0 },
            levels: 1 + random.below(2) as usize,
            values: 1 + random.below(3) as usize,
        }
    }

    pub fn file_name(&self) -> &'static str {
        if self.is_mesh { "cells.graph" } else { "cells.pbm" }
    }

    pub fn file_text(&self) -> String {
        let Self { nx, ny, .. } = self;
        let mut text =
            if self.is_mesh { format!("{nx} {} 010\n", 2 * nx) } else { format!("P1 {nx} {ny}\n") };
        for (cell, is_effective) in (0i64..).zip(&self.effective) {
            text += if *is_effective { "1" } else { "0" };
            for distance in [-MESH_STRIDE, -1, 1, MESH_STRIDE].into_iter().filter(|_| self.is_mesh) {
                text += &format!(" {}", (cell + distance).rem_euclid(*nx) + 1);
            }
            text += "\n";
        }
        text
    }

    /// The end of dcrun's command line.
    pub fn command(&self, steps: usize) -> String {
        let Self { halo, flags, levels, values, .. } = self;
        let option = if self.is_mesh { format!("--halo {halo} ") } else { String::new() };
        format!(
            "--domain {} {option}--fill 0 --merge grid:u.raw ./stencil {steps} {halo} {flags} {levels} {values} {}",
            self.file_name(),
            u8::from(self.is_mesh)
        )
    }

    fn neighbour(&self, cell: usize, dx: i64, dy: i64) -> Option<usize> {
        let mut x = cell as i64 % self.nx + dx;
        let mut y = cell as i64 / self.nx + dy;
        if self.is_mesh {
            x += MESH_STRIDE * std::mem::take(&mut y);
        }
        let is_inside = (self.is_mesh || self.flags & 1 != 0 || (0..self.nx).contains(&x))
            && (self.flags & 2 != 0 || (0..self.ny).contains(&y));
        let other = (y.rem_euclid(self.ny) * self.nx + x.rem_euclid(self.nx)) as usize;
        if is_inside && self.effective[other] { Some(other) } else { None }
    }

    fn next_value(&self, field: &[u32], at: usize, clock: u32) -> u32 {
        let per_cell = self.levels * self.values;
        let mut sum = clock;
        for dy in -self.halo..=self.halo {
            let reach = if self.is_mesh { self.halo - dy.abs() } else { self.halo };
            for dx in -reach..=reach {
                let value = match self.neighbour(at / per_cell, dx, dy) {
                    Some(other) => field[other * per_cell + at % per_cell],
                    None => 1,
                };
                sum = sum.wrapping_mul(31).wrapping_add(value);
            }
        }
        sum ^ sum >> 7
    }

    /// The merged file with the snapshots of these steps.
    pub fn solution(&self, first: usize, last: usize) -> Vec<u8> {
        let per_cell = self.levels * self.values;
        let count = self.effective.len() * per_cell;
        let mut fields = vec![Vec::from_iter(0..count as u32)];
        let mut clock = 0u32;
        for step in 0..last {
            clock = clock.wrapping_mul(5).wrapping_add(3);
            fields.push((0..count).map(|at| self.next_value(&fields[step], at, clock)).collect());
        }
        let mut bytes = Vec::new();
        for (cell, is_effective) in self.effective.iter().enumerate() {
            for value in fields[first..].iter().flat_map(|field| &field[cell * per_cell..][..per_cell]) {
                bytes.extend(if *is_effective { value.to_le_bytes() } else { [0; 4] });
            }
        }
        bytes
    }
}
