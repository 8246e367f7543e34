//! Inputs that claim or give more than any memory holds are refused at once.

use dc_integration::TestDir;

/// Asserts that a line of the shell fails with this reason, within limits on memory and CPU time.
#[track_caller]
fn assert_refused(test_dir: &TestDir, line: &str, reason: &str) {
    let capped = format!("ulimit -v 2000000; ulimit -t 10; {line}");
    let _ = test_dir.command("sh").arg("-c").arg(capped).run().assert_status(125).assert_stderr(&[reason]);
}

#[test]
fn a_device_is_no_input() {
    let test_dir = TestDir::new();
    for options in [
        "--subtasks /dev/zero true",
        "--subtasks - true </dev/zero",
        "--commands /dev/urandom",
        "--domain /dev/zero true",
        "--map cat /dev/zero",
    ] {
        assert_refused(&test_dir, &format!("dcrun {options}"), "it is a device");
    }
}

#[test]
fn a_list_has_a_greatest_length() {
    let test_dir = TestDir::new();
    assert_refused(&test_dir, "yes | dcrun --subtasks - true", "more than the 512 MiB");
    assert_refused(&test_dir, "truncate -s 1T list; dcrun --subtasks list true", "more than the 512 MiB");
    let wide = "(seq -f c%.0f 20000 | paste -sd,; seq 20000 | paste -sd,) >wide.csv";
    assert_refused(&test_dir, &format!("{wide}; dcrun --subtasks wide.csv true"), "16384 columns");
    for options in ["--subtasks - true", "--commands -"] {
        assert_refused(&test_dir, &format!("yes | head -n 16777218 | dcrun {options}"), "more lines than");
    }
}

#[test]
fn zarr_chunks_may_be_neither_countless_nor_huge() {
    let test_dir = TestDir::new();
    std::fs::create_dir(test_dir.path("a.zarr")).unwrap();
    for (shape, chunks, reason) in [
        ("[90000,50000]", "[1,2]", "2250000000 chunks"),
        ("[2,400000000]", "[2,1]", "400000000 chunks"),
        ("[90000,50000]", "[90000,50000]", "smaller chunks"),
        ("[4,4]", "[1000000,1000000]", "smaller chunks"),
    ] {
        let header = format!(
            r#"{{"zarr_format":2,"shape":{shape},"chunks":{chunks},"dtype":"<i2","compressor":{{"id":"zlib"}},"fill_value":1}}"#
        );
        test_dir.write("a.zarr/.zarray", header);
        assert_refused(&test_dir, "dcrun --plan -n 2 --domain a.zarr", reason);
    }
}

#[test]
fn absent_zarr_chunks_and_pipes_take_no_endless_time() {
    let test_dir = TestDir::new();
    std::fs::create_dir_all(test_dir.path("a.zarr/v")).unwrap();
    test_dir.write("a.zarr/.zgroup", r#"{"zarr_format":2}"#);
    test_dir.write("a.zarr/v/.zattrs", r#"{"_ARRAY_DIMENSIONS":["z","y","x"]}"#);
    nix::unistd::mkfifo(&test_dir.path("a.zarr/v/0.0.0"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    for (levels, reason) in [(1_000_000, "1000000000000 values"), (1, "a pipe")] {
        let header = format!(
            r#"{{"zarr_format":2,"shape":[{levels},1000,1000],"chunks":[1,1000,1000],"dtype":"|u1","fill_value":1}}"#
        );
        test_dir.write("a.zarr/v/.zarray", header);
        assert_refused(&test_dir, "dcrun --plan -n 2 --domain weights:a.zarr:v", reason);
    }
}

#[test]
fn a_compressed_bomb_is_no_mesh() {
    let test_dir = TestDir::new();
    let line = "head -c 70M /dev/zero | gzip >owner.gz; cp owner.gz neighbour.gz; dcrun --plan -n 2 --domain owner.gz";
    assert_refused(&test_dir, line, "more than the 64 MiB");
}
