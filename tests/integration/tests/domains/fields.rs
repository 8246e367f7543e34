//! Domains of ocean and hydrology users: a variable of a NetCDF file, an ESRI ASCII grid, and a condition.

use dc_domain::netcdf::{
    NetCdfAttribute, NetCdfDimension, NetCdfHeader, NetCdfType, NetCdfVariable, NetCdfVersion,
};
use dc_integration::{ClusterSpec, TestCluster, TestDir, linked_fixture, npy};

const NX: u32 = 20;
const NY: u32 = 11;

/// Heights of sea and land; some cells are missing.
fn height(x: u32, y: u32) -> i16 {
    if x + y == 9 { -999 } else { (x * 7 % 23) as i16 - (y * 5 % 17) as i16 }
}

fn is_sea(x: u32, y: u32) -> bool {
    height(x, y) < 0 && height(x, y) != -999
}

/// A file with the variables `lat` and `topo`.
fn netcdf_file() -> Vec<u8> {
    let dimension =
        |name: &str, length: u32| NetCdfDimension { name: name.to_owned(), length: length.into() };
    let fill = NetCdfAttribute {
        name: "_FillValue".to_owned(),
        kind: NetCdfType::Short,
        bytes: (-999i16).to_be_bytes().to_vec(),
    };
    let mut header = NetCdfHeader {
        version: NetCdfVersion::Offset64,
        records: Some(0),
        dimensions: vec![dimension("lat", NY), dimension("lon", NX)],
        attributes: Vec::new(),
        variables: vec![
            NetCdfVariable {
                name: "lat".to_owned(),
                dimensions: vec![0],
                attributes: Vec::new(),
                kind: NetCdfType::Double,
                begin: 0,
            },
            NetCdfVariable {
                name: "topo".to_owned(),
                dimensions: vec![0, 1],
                attributes: vec![fill],
                kind: NetCdfType::Short,
                begin: 0,
            },
        ],
    };
    header.assign_offsets();
    let values = (0..NX * NY).flat_map(|i| height(i % NX, i / NX).to_be_bytes());
    header.encode().into_iter().chain(latitudes()).chain(values).collect()
}

fn latitudes() -> impl Iterator<Item = u8> {
    (0..NY).flat_map(|y| (f64::from(y) - 5.5).to_be_bytes())
}

fn esri_grid() -> String {
    let row = |y| (0..NX).map(|x| height(x, y).to_string()).collect::<Vec<_>>().join(" ");
    let rows = (0..NY).map(row).collect::<Vec<_>>().join("\r\n");
    format!(
        "NCOLS {NX}\r\nNROWS {NY}\r\nXLLCORNER 0\r\nYLLCORNER 0\r\nCELLSIZE 1\r\nNODATA_value -999\r\n{rows}\r\n"
    )
}

fn sea() -> usize {
    (0..NX * NY).filter(|i| is_sea(i % NX, i / NX)).count()
}

/// The kernel reads the mask by the library: it must see the cells that dcrun has counted.
#[test]
fn kernel_sees_cells_selected_from_a_field() {
    let test_dir = TestDir::new();
    test_dir.write("a:b.nc", netcdf_file());
    test_dir.write("topo.asc", esri_grid());
    for domain in ["a:b.nc:topo:<0", "mask:a:b.nc:<0", "topo.asc:<0"] {
        let kernel = linked_fixture("index");
        let line = "-q -n 3 --merge grid:out.npy --merge grid:out.nc:index --domain";
        test_dir.dcrun(line).arg(domain).arg(kernel).run().assert_status(0);
        let grid = npy::read(&test_dir.path("out.npy"));
        check_grid(&grid, domain);
        check_netcdf(&std::fs::read(test_dir.path("out.nc")).unwrap(), "index", domain.contains(".nc"));
        let plan = test_dir.dcrun("--plan --domain").arg(domain).run().assert_status(0);
        plan.assert_stderr_line(&[&format!("{} of {} cells are effective", sea(), NX * NY)]);
    }
    test_dir.assert_no_leftovers();
}

fn check_grid(grid: &npy::NpyArray, domain: &str) {
    assert_eq!(grid.shape, (NY as usize, NX as usize));
    for (index, value) in (0..NX * NY).zip(&grid.values) {
        let right = if is_sea(index % NX, index / NX) { *value == f64::from(index) } else { value.is_nan() };
        assert!(right, "{domain}: cell {index} is {value}");
    }
}

/// Checks a NetCDF result: the same values as the array, with the coordinates of the domain's file.
fn check_netcdf(bytes: &[u8], name: &str, has_latitudes: bool) {
    let header = NetCdfHeader::parse(bytes).unwrap().unwrap();
    let variable = |name| header.variables.iter().find(|variable: &&NetCdfVariable| variable.name == name);
    let (field, latitude) = (variable(name).unwrap(), variable("lat"));
    assert_eq!(latitude.is_some(), has_latitudes);
    if let Some(latitude) = latitude {
        assert!(
            bytes[latitude.begin as usize..]
                .iter()
                .copied()
                .zip(latitudes())
                .all(|(found, lat)| found == lat)
        );
        assert_eq!(header.shape(field).collect::<Vec<_>>(), [("lat", NY.into()), ("lon", NX.into())]);
    }
    let missing = field.kind.decode_number(&field.attribute("_FillValue").unwrap().bytes);
    let values = bytes[field.begin as usize..].chunks_exact(field.kind.bytes().into());
    for (index, value) in (0..NX * NY).zip(values.map(|value| field.kind.decode_number(value))) {
        let right = if is_sea(index % NX, index / NX) { index.into() } else { missing };
        assert_eq!(value, right, "cell {index}");
    }
}

/// Ranks on other nodes also receive the variable and the condition.
#[test]
fn remote_ranks_see_cells_selected_from_a_field() {
    let Some(cluster) = TestCluster::start("a field as the domain", ClusterSpec::new(2, 2)) else { return };
    let test_dir = cluster.net.shared_dir();
    std::fs::write(test_dir.join("t.nc"), netcdf_file()).unwrap();
    let dcrun = cluster
        .command(0, "dcrun")
        .args("-n 4 --merge grid:out.npy --merge grid:out.nc --domain t.nc:topo:<0");
    let _ = dcrun.arg(linked_fixture("index")).run().assert_status(0);
    check_grid(&npy::read(&test_dir.join("out.npy")), "in a cluster");
    check_netcdf(&std::fs::read(test_dir.join("out.nc")).unwrap(), "result", true);
}

#[test]
fn resume_selects_same_cells_and_detects_changed_file() {
    let test_dir = TestDir::new();
    test_dir.write("t.nc", netcdf_file());
    let script = r#"echo "$DC_CELLS $DC_DOMAIN_SELECTION"; test -e ok || exit 3; set -- $DC_BLOCK
        head -c $((($3 - $1) * ($4 - $2))) /dev/zero | dcspool result --dtype u1 --layout block"#;
    let line = "-n 2 --merge grid:out.npy --fill 255 --spool job --split 1 --domain";
    let done = test_dir.dcrun(line).arg("t.nc:<0").shell_kernel(script).run().assert_status(3);
    assert!(done.stdout_text().contains(&format!("{} topo:<0", sea())), "{}", done.stdout_text());
    done.assert_stderr_line(&["t.nc: the domain is its variable topo"]);
    test_dir.write("ok", "");
    let mut other = netcdf_file();
    *other.last_mut().unwrap() ^= 1;
    test_dir.write("t.nc", other);
    let refused = test_dir.dcrun("--resume job").run().assert_status(125);
    refused.assert_stderr_line(&["t.nc has changed since the job was started"]);
    test_dir.write("t.nc", netcdf_file());
    test_dir.dcrun("--resume job").run().assert_status(0);
    let found = std::fs::read(test_dir.path("out.npy")).unwrap();
    let cells = (0..NX * NY).map(|i| if is_sea(i % NX, i / NX) { 0 } else { 255 });
    assert!(found.ends_with(&cells.collect::<Vec<u8>>()));
}

#[test]
fn domain_field_is_read_from_a_pipe() {
    let test_dir = TestDir::new();
    test_dir.write("t.nc", netcdf_file());
    let script = "cat t.nc | dcrun -q -n 1 --split 1 --domain '/dev/stdin:topo:<0' sh -c 'cmp \"$DC_DOMAIN\" t.nc && echo $DC_CELLS'";
    let done = test_dir.command("sh").arg("-c").arg(script).run().assert_status(0);
    assert_eq!(done.stdout_text(), format!("{}\n", sea()));
}

#[test]
fn empty_cell_selection_is_reported_before_launch() {
    let test_dir = TestDir::new();
    test_dir.write("t.nc", netcdf_file());
    test_dir.write("t.asc", esri_grid());
    test_dir.write("hdf.nc", b"\x89HDF\r\n\x1a\n\0\0\0\0\0\0\0\0");
    for (domain, words) in [
        ("t.nc:", &["nothing follows the last colon"][..]),
        ("t.nc:topo:>0,5", &["'>0,5' is not a condition"]),
        ("t.nc:Topo", &["no variable Topo of numbers; give one as FILE:VARIABLE: topo (lat 11, lon 20)"]),
        ("t.asc:topo", &["t.asc: a file of this format has no variables"]),
        ("t.nc:topo:>99", &["t.nc: the domain is empty: none of its 20 × 11 cells is effective"]),
        ("none.nc:topo", &["none.nc:topo", "No such file"]),
        ("hdf.nc:topo", &["hdf.nc: ", "NetCDF-4", "libnetcdf"]),
    ] {
        let done = test_dir.dcrun("-n 2 --domain").arg(domain).arg("true").run().assert_status(125);
        done.assert_stderr_line(words);
    }
    // The file would be replaced by the merge, although it is given with a variable.
    let done = test_dir.dcrun("-n 2 --merge concat:t.nc --domain t.nc:topo:<0 true").run().assert_status(125);
    done.assert_stderr_line(&["t.nc", "this is the job's domain"]);
    test_dir.assert_no_leftovers();
}
