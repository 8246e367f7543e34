//! The Fortran kernel of dc-kernel(7), compiled and run as the page says, with an installed dc.

use dc_integration::installation::{Installation, man_page_blocks};

#[test]
fn fortran_kernel_from_man_page_runs() {
    let at = Installation::new();
    if at.sh("command -v gfortran").run().code() != 0 {
        dc_test_support::skip!("the kernel in Fortran, for want of gfortran");
        return;
    }
    let [kernel, commands] = &man_page_blocks("dc-kernel.7", Some("FORTRAN"))[..] else {
        panic!("a kernel and commands")
    };
    at.write(&kernel.file, &kernel.text);
    at.run_ok(&commands.commands().join("\n"));
    // The last value of the field grows by 1 in each of the 100,000 steps.
    at.run_ok("dcrun -n 2 --merge concat:fields ./kernel");
    let last = at.run_ok("tail -c 8 fields | od -An -tf8").stdout_text();
    let last: f64 = last.trim().parse().unwrap();
    assert!((last - 100_000.0).abs() < 1e-3, "{last}");
    at.test_dir.assert_no_processes();
}
