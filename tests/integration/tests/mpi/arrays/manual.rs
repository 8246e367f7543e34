//! The stencils of the manual, typed as shown, and the slips that it says are refused.

use dc_integration::installation::{Installation, man_page_blocks};
use dc_integration::{TestDir, workspace_root};
use dc_test_support::skip::lacks_programs;

#[test]
fn the_stencils_in_fortran_and_python_give_the_same_bits() {
    if lacks_programs(&["mpifort", "mpicc.openmpi"]) {
        return;
    }
    let wheels = workspace_root().join("target/wheels");
    if !wheels.join("stamp").exists() {
        return dc_test_support::skip!("needs mpi4py and xarray: run tools/wheels");
    }
    let at = Installation::new();
    let mut blocks = man_page_blocks("dc-tutorial.7", Some("A STENCIL IN FORTRAN"));
    assert!(blocks[0].text.lines().filter(|line| line.contains("dc")).count() <= 30);
    blocks.extend(man_page_blocks("dcarrays.3", Some("EXAMPLES")));
    for block in blocks {
        if block.commands().is_empty() {
            at.write(&block.file, &block.text);
            continue;
        }
        let typed = block.commands().join("\n").replace("dcrun -n", "dcrun --oversubscribe -n");
        at.sh(&format!("set -e\n{typed}")).env("PYTHONPATH", &wheels).run().assert_status(0);
    }
    let compare = "import xarray
first, second, whole = (xarray.open_dataset(name + '.nc').u for name in ('first', 'second', 'heat'))
print(*whole.time.values, whole.equals(xarray.concat([first, second], 'time')), 0.5 < float(whole.max()) < 1)";
    at.write("compare.py", compare);
    let compared = at.sh("python3 compare.py").env("PYTHONPATH", &wheels).run().assert_status(0);
    assert_eq!(compared.stdout_text().replace(".0", ""), "10 20 30 40 True True\n");

    at.sh("sed -i 's/^arrays.array.*/&; assert MPI.COMM_WORLD.rank == 0/' heat.py").run().assert_status(0);
    let failing =
        at.sh("dcrun --oversubscribe --restarts 0 --mpi=native -n 2 --domain plate.pbm python3 heat.py");
    failing.env("PYTHONPATH", &wheels).run().assert_status(1).assert_stderr(&["AssertionError"]);
}

#[test]
fn slips_end_the_kernel_with_a_remedy() {
    let slips = [
        (r#"dc_array("v", DC_F8, 1, u, 4);"#, "give a multiple"),
        (r#"dc_exchange("u v");"#, "call dc_array first"),
        (r#"dc_array("v", DC_F8, 1, u, 16 << rank); dc_exchange("v");"#, "the ranks differ in the arrays"),
        (r#"dc_state("u"); dc_step(1, 2); dc_snapshot("u", 1);"#, "before dc_step"),
        (r#"dc_state("u"); dc_step(0, 2);"#, "count steps upwards"),
        (r#"dc_state("u"); dc_exchange_begin("u"); dc_step(1, 2);"#, "dc_exchange_end first"),
        (r#"dc_scalar("r", &rank, 4); dc_state("u r"); dc_step(1, 2);"#, "differ in the scalar r"),
        ("dc_checkpoint(1, NULL, 0); fputs(dc_error(), stderr); return 1;", "use dc_state"),
    ];
    let mut source = r#"#include <dcarrays.h>
        #include <stdio.h>
        int main(int argc, char **argv) { double u[32] = {0}; int rank = dc_rank();
        MPI_Init(&argc, &argv); dc_start(MPI_COMM_WORLD, 1, 0); dc_array("u", DC_F8, 1, u, 16);"#
        .to_owned();
    for (number, (code, _)) in slips.iter().enumerate() {
        source += &format!("\nif (*argv[1] == '{number}') {{ {code} }}");
    }
    let dir = TestDir::new();
    dir.write("a.pbm", "P1 4 2 1111 1111");
    if !super::compile(
        "mpich",
        &dir.write("slip.c", source + "\nreturn MPI_Finalize(); }\n"),
        &dir.path("slip"),
    ) {
        return;
    }
    for (number, (_, remedy)) in slips.iter().enumerate() {
        let command = dir.dcrun(&format!("-n 2 --oversubscribe --restarts 0 --domain a.pbm ./slip {number}"));
        command.env("DC_CHECKPOINT_INTERVAL", "0").run().assert_status(1).assert_stderr(&[remedy]);
    }
}
