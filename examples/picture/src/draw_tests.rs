//! Pictures read back pixel by pixel.

use super::*;
use crate::colours::{LAND_COLOUR, MAP_COLOUR_COUNT};
use dc_merge::Dtype;
use dc_merge::npy::{NpyArrayHeader, encode};
use std::fs::{self, File};
use std::io::BufReader;

fn field(dir: &Path, nx: u64, values: &[f64]) -> std::path::PathBuf {
    let path = dir.join("f.npy");
    let shape = vec![values.len() as u64 / nx, nx];
    let mut bytes = encode(&NpyArrayHeader { dtype: Dtype::F8, shape }).unwrap();
    bytes.extend(values.iter().flat_map(|v| v.to_le_bytes()));
    fs::write(&path, bytes).unwrap();
    path
}

/// Width, height and palette indices.
fn read(path: &Path) -> (u32, u32, Vec<u8>) {
    let mut decoder = png::Decoder::new(BufReader::new(File::open(path).unwrap()));
    decoder.set_transformations(png::Transformations::IDENTITY);
    let mut reader = decoder.read_info().unwrap();
    let mut pixels = vec![0; reader.output_buffer_size().unwrap()];
    let info = reader.next_frame(&mut pixels).unwrap();
    assert_eq!(reader.info().palette.as_deref(), Some(&colours::palette()[..]));
    (info.width, info.height, pixels)
}

#[test]
fn cells_are_drawn_at_their_grid_position() {
    let dir = tempfile::tempdir().unwrap();
    let path = field(dir.path(), 3, &[0.0, f64::NAN, 10.0, 5.0, 0.0, f64::NAN]);
    let survey = GridStatistics::from_file(&path).unwrap();
    assert_eq!((survey.min, survey.max, survey.mean, survey.nan), (0.0, 10.0, 3.75, 2));
    assert_eq!(survey.to_string(), "3 x 2 = 6 cells, 2 of them NaN; min 0.000, mean 3.750, max 10.000");
    let out = dir.path().join("o.png");
    write_png(&path, &survey, 2, &out).unwrap();
    let (cold, mid, warm) = (0, 125, MAP_COLOUR_COUNT - 1);
    let top = [cold, cold, LAND_COLOUR, LAND_COLOUR, warm, warm];
    let low = [mid, mid, cold, cold, LAND_COLOUR, LAND_COLOUR];
    assert_eq!(read(&out), (6, 4, [top, top, low, low].concat()));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
}

#[test]
fn a_wide_picture_has_a_legend() {
    let dir = tempfile::tempdir().unwrap();
    let values: Vec<f64> = (0..1440 * 10).map(f64::from).collect();
    let path = field(dir.path(), 1440, &values);
    let out = dir.path().join("o.png");
    write_png(&path, &GridStatistics::from_file(&path).unwrap(), 1, &out).unwrap();
    let (width, height, pixels) = read(&out);
    assert_eq!((width, height as usize), (1440, 10 + legend::legend_height(2)));
    let legend = &pixels[1440 * 10..];
    for colour in [0, MAP_COLOUR_COUNT - 1, colours::TEXT_COLOUR, colours::BACKGROUND_COLOUR] {
        assert!(legend.contains(&colour), "{colour}");
    }
}

#[test]
fn all_nan_grid_writes_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = field(dir.path(), 2, &[f64::NAN; 4]);
    let out = dir.path().join("o.png");
    let survey = GridStatistics::from_file(&path).unwrap();
    assert!(matches!(write_png(&path, &survey, 1, &out), Err(PictureError::NoValues(_))));
    assert!(!out.exists());
}
