//! The files that scientists have: NetCDF-4, GeoTIFF, raw values, meshes and tables; and results that xarray and GDAL
//! open. The tests that need those two are in science/.

use dc_domain::{CellInterpretation, DomainSelection};
use dc_integration::installation::{Installation, man_page_blocks};
use dc_integration::random::count_from_env;
use dc_integration::{ClusterSpec, TestCluster, TestCommand, TestDir, built_path, workspace_root};
use std::time::Duration;

/// Lets Python find xarray, netCDF4, rasterio and dcspool; `None` if the first three are not installed.
fn with_wheels(ask: TestCommand) -> Option<TestCommand> {
    let wheels = workspace_root().join("target/wheels");
    if !wheels.join("stamp").exists() {
        dc_test_support::skip!("needs xarray, netCDF4 and rasterio: run tools/wheels");
        return None;
    }
    let path = std::env::join_paths([wheels, workspace_root().join("python")]).unwrap();
    let ask = ask.env("PYTHONPATH", path).env("DC_LIB", built_path("libdcspool.so"));
    // Without compiled modules each kernel would take seconds to start.
    let ask = ask.env("PYTHONDONTWRITEBYTECODE", "");
    Some(ask.env("PYTHONPYCACHEPREFIX", workspace_root().join("target/wheels/compiled")))
}

fn run_python_tests(file: &str, arguments: &str) {
    if dc_test_support::skip::lacks_programs(&["ncgen", "gpmetis", "tiffcp", "gdalinfo"]) {
        return;
    }
    let (test_dir, cases) = (TestDir::new(), count_from_env("DC_MAP_CASES", 4));
    let Some(python) = with_wheels(test_dir.command("python3")) else { return };
    let tests = python.arg(workspace_root().join("tests/integration/tests/domains/science").join(file));
    let tests = tests.args(arguments).env("DC_MAP_CASES", cases.to_string());
    tests.start().finish_within(Duration::from_secs(400 + 20 * cases)).assert_status(0);
    test_dir.assert_no_processes();
}

#[test]
fn files_interoperate_with_xarray_and_gdal() {
    run_python_tests("test_science.py", "-v");
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn labels_and_georeferences_survive_a_kernel() {
    run_python_tests("test_maps.py", "-v");
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn map_blocks_gives_what_xarray_gives() {
    run_python_tests("test_map_blocks.py", "-v");
}

#[test]
fn stencils_on_seeded_blocks_equal_the_whole_field() {
    run_python_tests("test_stencils.py", "SeededBlocks");
}

#[test]
fn halos_and_accessors_reach_the_workers() {
    run_python_tests("test_stencils.py", "Jobs");
}

#[test]
fn zarr_stores_are_domains() {
    run_python_tests("test_zarr.py", "-v");
}

#[test]
fn domains_are_cut_in_space_only() {
    run_python_tests("test_space.py", "-v");
}

#[test]
fn plans_follow_the_formats_of_models() {
    run_python_tests("test_models.py", "Plans");
}

#[test]
fn openfoam_runs_a_decomposed_case() {
    if !dc_test_support::skip::lacks_programs(&["icoFoam", "mpirun.openmpi"]) {
        run_python_tests("test_models.py", "OpenFoam");
    }
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn the_tutorial_makes_a_map() {
    const CHECK: &str = r#"python3 -c '
import rasterio, xarray
with rasterio.open("sea.tif") as file:
    steps = file.read(2, masked=True)
    assert (tuple(file.bounds), file.units) == ((0, -90, 360, 90), ("m", "m"))
assert ((xarray.load_dataset("land.nc").warm > 0) <= steps.mask[::-1]).all()
assert steps.mask.any() and steps[:, 0].max() < 2 * steps[:, 1].max() < 1000'"#;
    let (at, mut script) = (Installation::new(), vec!["set -e".to_owned()]);
    for block in man_page_blocks("dc-tutorial.7", Some("FROM NETCDF TO A MAP")) {
        match block.commands() {
            none if none.is_empty() => at.write(&block.file, &block.text),
            commands => script.extend(commands),
        }
    }
    script.push(CHECK.to_owned());
    let Some(typed) = with_wheels(at.sh(&script.join("\n"))) else { return };
    typed.start().finish_within(Duration::from_secs(400)).assert_status(0);
}

/// The nodes get the parts of the mesh from dcrun, and need no METIS.
#[test]
fn mesh_domain_with_halo_runs_on_a_cluster() {
    let Some(cluster) = TestCluster::start("a mesh as the domain", ClusterSpec::new(2, 2)) else { return };
    let test_dir = cluster.net.shared_dir();
    // A ring in which neighbours are 7 numbers apart.
    let lines = (0..60).map(|cell| format!("{} {}\n", (cell + 7) % 60 + 1, (cell + 53) % 60 + 1));
    std::fs::write(test_dir.join("ring"), format!("60 60\n{}", lines.collect::<String>())).unwrap();
    let kernel = "dcspool indices | perl -ne 'print chr' | dcspool result --dtype u1";
    let dcrun = cluster.command(0, "dcrun").args("-n 4 --merge grid:out.raw --fill 255 --domain ring");
    let _ = dcrun.args("sh -c").arg(kernel).run().assert_status(0);
    assert_eq!(std::fs::read(test_dir.join("out.raw")).unwrap(), (0..60).collect::<Vec<u8>>());

    std::fs::write(test_dir.join("sea.pbm"), "P1 4 2 11111111").unwrap();
    let dcrun = cluster.command(0, "dcrun").args("-n 2 --split 2x2 --halo 1 --periodic x --domain sea.pbm");
    let dcrun = dcrun.args("--result stdout --merge concat:blocks printenv DC_HALO_BLOCK");
    let _ = dcrun.run().assert_status(0);
    assert_eq!(std::fs::read_to_string(test_dir.join("blocks")).unwrap(), "-1 0 3 2\n1 0 5 2\n");
}

#[test]
fn spreadsheet_csv_is_read_and_merged() {
    let test_dir = TestDir::new();
    test_dir.write("t.csv", "name,cells,mem,expr\nMauna Loa,40310.0,1,=1+1\nS\u{e3}o Paulo,7,2.0,-1.5e3\nTotal,9,,@a\nx,1,,-1 +2\n");
    let dcrun = test_dir.dcrun("-n 1 --subtasks t.csv --result stdout --merge table:-");
    let done = dcrun.shell_kernel("echo \"$1\"").args("{expr}").run().assert_status(0);
    let rows = "name,mem,expr,result,status\nMauna Loa,1,'=1+1,'=1+1,done\nS\u{e3}o Paulo,2.0,-1.5e3,-1.5e3,done\n\
        Total,,'@a,'@a,done\nx,,'-1 +2,'-1 +2,done\n";
    assert_eq!(done.stdout_text(), rows);
    test_dir
        .dcrun("--subtasks t.csv echo {exrp}")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["{exrp} is no column"]);
    test_dir.write("t.csv", b"name\nS\xe3o Paulo\n");
    test_dir
        .dcrun("--subtasks t.csv true")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["line 2 is not UTF-8"]);

    for (file, list) in [
        ("plain", "\"Mauna Loa\" 40310.0\nb 4.031e+04\n"),
        (
            "t.json",
            r#"[{"name": "Mauna Loa", "cells": 40310.0}, {"name": "b", "cells": 4.031e4, "cores": 1.0}]"#,
        ),
    ] {
        test_dir.write(file, list);
        let dcrun = test_dir.dcrun("-n 1 --result stdout --merge table:- --subtasks").arg(file);
        let rows = "subtask,name,result,status\n0,Mauna Loa,40310,done\n1,b,40310,done\n";
        assert_eq!(dcrun.args("printenv DC_CELLS").run().assert_status(0).stdout_text(), rows);
    }
    test_dir.write("t.csv", "name\n\"a\x1b[2J\"\n");
    test_dir.dcrun("--plan --subtasks t.csv").run().assert_status(125).assert_stderr_line(&["is not a name"]);
}

#[test]
fn meshes_and_halos_combine_with_other_options() {
    if dc_test_support::skip::lacks_programs(&["ncgen", "gpmetis"]) {
        return;
    }
    let test_dir = TestDir::new();
    test_dir.write("pair", "2 1\n2\n1\n");
    test_dir.write("other", "2 1\n2\n1\n\n");
    test_dir.write("sea.pbm", "P1 12 1 111100000101");
    let _ = test_dir.command("sh").arg("-ec").arg(ONE_VARIABLE).run().assert_status(0);
    let run = |options: &str| {
        test_dir.dcrun(&format!("--oversubscribe -n 2 {options}")).shell_kernel("test -e go").run()
    };
    let jobs = ["a --domain pair", "b --domain sea.pbm --halo 1", "c --domain sea.nc"];
    jobs.iter().for_each(|job| drop(run(&format!("--continue {job}")).assert_status(1)));
    run("--continue a --domain other").assert_status(125).assert_stderr_line(&["another domain", "pair"]);
    test_dir.write("go", "");
    jobs.iter().for_each(|job| drop(run(&format!("--continue {job}")).assert_status(0)));

    run("--domain pair --max-area 1").assert_status(125).assert_stderr_line(&["for grids", "mesh"]);
    let bounded = test_dir.dcrun("-q --oversubscribe -n 2 --domain sea.pbm --halo 1 --max-area 4");
    let blocks = bounded.shell_kernel("echo $DC_BLOCK in $DC_HALO_BLOCK").run().assert_status(0);
    assert_eq!(blocks.sorted_lines(), ["0 0 4 1 in 0 0 5 1", "9 0 12 1 in 8 0 12 1"]);
}

const ONE_VARIABLE: &str = "echo 'netcdf sea { dimensions: y = 2, x = 2; variables: byte sea(y, x); data: sea = 1, 1, 0, 1; }' | ncgen -o sea.nc";

/// dcweb draws maps in several threads, and a kernel may ask for its mask in several.
#[test]
fn threads_take_turns_in_libnetcdf_and_libtiff() {
    const PREPARE: &str = r#"
        echo 'netcdf a { dimensions: y = 2; x = 2; variables: byte sea(y, x); data: sea = 1, 0, 1, 1; }' | ncgen -4 -o sea.nc
        head -c 100 sea.nc >cut.nc
        printf 'P5\n2 2\n255\n\1\0\1\1' >sea.pgm; ppm2tiff sea.pgm sea.tif
        real=$(ldd $(which ncgen ppm2tiff) | awk '/lib(netcdf|tiff)\./ { print $3 }')
        gcc -shared -fPIC -o front.so "$0" -Wl,--no-as-needed $real -ldl"#;
    let test_dir = TestDir::new();
    if test_dir.command("which").args("ncgen ppm2tiff").run().code() != 0 {
        return dc_test_support::skip!("needs netcdf-bin and libtiff-tools");
    }
    let source = workspace_root().join("tests/integration/fixtures/one_thread.c");
    test_dir.command("sh").arg("-ec").arg(PREPARE).arg(source).run().assert_status(0);
    let this = test_dir
        .command(std::env::current_exe().unwrap())
        .args("--ignored --exact science::threads_read_domains");
    let this = this
        .env("DC_NETCDF_LIBRARY", test_dir.path("front.so"))
        .env("DC_TIFF_LIBRARY", test_dir.path("front.so"));
    assert!(this.run().assert_status(0).stdout_text().contains("1 passed"));
}

#[test]
#[ignore = "threads_take_turns_in_libnetcdf_and_libtiff runs it"]
fn threads_read_domains() {
    for (file, effective) in [("sea.nc", Some(3)), ("cut.nc", None), ("sea.tif", Some(3))] {
        let read =
            || dc_domain::file::read(file.as_ref(), CellInterpretation::Mask, DomainSelection::default());
        let read_often =
            || (0..10).for_each(|_| assert_eq!(read().ok().map(|it| it.domain.effective_cells()), effective));
        std::thread::scope(|threads| (0..4).for_each(|_| drop(threads.spawn(read_often))));
    }
}

#[test]
fn metis_without_gklib_loads_it_or_reports_it() {
    const METIS: &str = "int gk_part(int cell);
        int METIS_SetDefaultOptions(void *options) { return 1; }
        int METIS_PartGraphKway(int *cells, void *b, void *c, void *d, void *e, void *f, void *g, void *h, void *i,
                                void *j, void *k, void *l, int *parts) {
            for (int cell = 0; cell < *cells; cell++) parts[cell] = gk_part(cell);
            return 1;
        }";
    let test_dir = TestDir::new();
    test_dir.write("metis.c", METIS);
    test_dir.write("gk.c", "int gk_part(int cell) { return cell % 2; }");
    test_dir.write("ring", "4 4\n2 4\n1 3\n2 4\n3 1\n");
    let sh = |line: &str| drop(test_dir.command("sh").arg("-ec").arg(line).run().assert_status(0));
    sh("mkdir lib lib64
        gcc -shared -fPIC gk.c -Wl,-soname,libGKlib.so.0 -o libGKlib.so.0
        gcc -shared -fPIC metis.c -o lib/unlinked.so
        gcc -shared -fPIC metis.c libGKlib.so.0 -o lib/linked.so");
    let plan =
        |file| test_dir.dcrun("--plan -n 2 --domain ring").env("DC_METIS_LIBRARY", test_dir.path(file)).run();
    plan("lib/none.so").assert_status(125).assert_stderr_line(&["is not found at", "install it"]);
    plan("metis.c").assert_status(125).assert_stderr_line(&["cannot be loaded", "invalid ELF header"]);
    plan("lib/unlinked.so")
        .assert_status(125)
        .assert_stderr_line(&["undefined symbol: gk_part", "install GKlib"]);
    plan("lib/linked.so")
        .assert_status(125)
        .assert_stderr_line(&["libGKlib.so.0: cannot open", "install GKlib"]);
    sh("mv libGKlib.so.0 lib64");
    plan("lib/unlinked.so").assert_status(0);
    plan("lib/linked.so").assert_status(0);
}
