//! The palette: a colour map from cold to warm with evenly rising lightness, and a few extra colours.
//! Computed in OKLab, where equal distances look equal, from a few control points.

/// The number of colours in the colour map; index 0 is the coldest.
pub const MAP_COLOUR_COUNT: u8 = 251;
pub const LAND_COLOUR: u8 = 251;
pub const BACKGROUND_COLOUR: u8 = 252;
pub const TEXT_COLOUR: u8 = 253;

/// Lightness of the coldest and of the warmest colour, interpolated linearly between them.
const LIGHTNESS_RANGE: (f64, f64) = (0.25, 0.94);

/// Chroma and hue (degrees) along the map, at equal distances: night blue, violet, magenta, orange, pale yellow.
const CONTROL_POINTS: [(f64, f64); 5] =
    [(0.115, 268.0), (0.165, 300.0), (0.170, 350.0), (0.155, 410.0), (0.110, 462.0)];

/// The palette in PNG's format: red, green, blue of each index.
pub fn palette() -> Vec<u8> {
    let mut bytes = Vec::new();
    for i in 0..MAP_COLOUR_COUNT {
        bytes.extend(map_colour(f64::from(i) / f64::from(MAP_COLOUR_COUNT - 1)));
    }
    for grey in [0x8c, 0xff, 0x20] {
        bytes.extend([grey; 3]);
    }
    bytes
}

/// The palette index of a value between `min` and `max`; the colour of land if it is not a number.
pub fn palette_index(value: f64, min: f64, max: f64) -> u8 {
    if value.is_nan() {
        return LAND_COLOUR;
    }
    let at = if max > min { (value - min) / (max - min) } else { 0.5 };
    (at.clamp(0.0, 1.0) * f64::from(MAP_COLOUR_COUNT - 1)).round() as u8
}

fn map_colour(at: f64) -> [u8; 3] {
    let lightness = LIGHTNESS_RANGE.0 + (LIGHTNESS_RANGE.1 - LIGHTNESS_RANGE.0) * at;
    let place = at * (CONTROL_POINTS.len() - 1) as f64;
    let left = (place as usize).min(CONTROL_POINTS.len() - 2);
    let part = place - left as f64;
    let mix = |a: f64, b: f64| a + (b - a) * part;
    let chroma = mix(CONTROL_POINTS[left].0, CONTROL_POINTS[left + 1].0);
    let hue = mix(CONTROL_POINTS[left].1, CONTROL_POINTS[left + 1].1).to_radians();
    // Less saturated if the screen cannot show the colour; the lightness is kept.
    let mut shown = [0.0; 3];
    for less in 0..20 {
        let c = chroma * (1.0 - f64::from(less) / 20.0);
        shown = oklab_to_linear_rgb(lightness, c * hue.cos(), c * hue.sin());
        if shown.iter().all(|v| (-1e-4..=1.0 + 1e-4).contains(v)) {
            break;
        }
    }
    shown.map(|v| (linear_to_srgb(v.clamp(0.0, 1.0)) * 255.0).round() as u8)
}

/// OKLab to linear sRGB (Björn Ottosson, "A perceptual color space for image processing", 2020).
fn oklab_to_linear_rgb(lightness: f64, a: f64, b: f64) -> [f64; 3] {
    let l = (lightness + 0.396_337_777_4 * a + 0.215_803_757_3 * b).powi(3);
    let m = (lightness - 0.105_561_345_8 * a - 0.063_854_172_8 * b).powi(3);
    let s = (lightness - 0.089_484_177_5 * a - 1.291_485_548_0 * b).powi(3);
    [
        4.076_741_662_1 * l - 3.307_711_591_3 * m + 0.230_969_929_2 * s,
        -1.268_438_004_6 * l + 2.609_757_401_1 * m - 0.341_319_396_5 * s,
        -0.004_196_086_3 * l - 0.703_418_614_7 * m + 1.707_614_701_0 * s,
    ]
}

fn linear_to_srgb(linear: f64) -> f64 {
    if linear <= 0.003_130_8 { 12.92 * linear } else { 1.055 * linear.powf(1.0 / 2.4) - 0.055 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn luminance(rgb: &[u8]) -> f64 {
        let linear = |v: u8| {
            let v = f64::from(v) / 255.0;
            if v <= 0.040_45 { v / 12.92 } else { ((v + 0.055) / 1.055).powf(2.4) }
        };
        0.2126 * linear(rgb[0]) + 0.7152 * linear(rgb[1]) + 0.0722 * linear(rgb[2])
    }

    #[test]
    fn lightness_rises_without_steps() {
        let palette = palette();
        assert_eq!(palette.len(), 3 * (usize::from(TEXT_COLOUR) + 1));
        let light: Vec<f64> =
            palette.chunks(3).take(usize::from(MAP_COLOUR_COUNT)).map(|c| luminance(c).cbrt()).collect();
        let span = light.last().unwrap() - light[0];
        assert!(span > 0.6, "{span}");
        for (i, pair) in light.windows(2).enumerate() {
            let step = (pair[1] - pair[0]) / span * f64::from(MAP_COLOUR_COUNT);
            assert!((-0.6..3.5).contains(&step), "step {step} of the mean at {i}");
        }
    }

    #[test]
    fn full_lightness_converts_to_white() {
        assert!(oklab_to_linear_rgb(1.0, 0.0, 0.0).iter().all(|v| (v - 1.0).abs() < 1e-6));
    }

    #[test]
    fn values_map_to_palette_indices() {
        assert_eq!(palette_index(0.0, 0.0, 10.0), 0);
        assert_eq!(palette_index(10.0, 0.0, 10.0), MAP_COLOUR_COUNT - 1);
        assert_eq!(palette_index(5.0, 0.0, 10.0), 125);
        assert_eq!(palette_index(f64::INFINITY, 0.0, 10.0), MAP_COLOUR_COUNT - 1);
        assert_eq!(palette_index(f64::NAN, 0.0, 10.0), LAND_COLOUR);
        assert_eq!(palette_index(3.0, 3.0, 3.0), 125);
    }
}
