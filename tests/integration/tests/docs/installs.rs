//! Installations of dc: dcrun alone, the Debian package, by cargo, and the Python module by pip.

use dc_integration::commands::directory;
use dc_integration::{TestDir, built_path, workspace_root};
use std::fs;
use std::path::Path;
use std::time::Duration;

/// The time limit for building everything.
const BUILD_TIMEOUT: Duration = Duration::from_secs(1800);

/// A job with a domain, a rank that is killed once, and a merge. Argument: dcrun.
const MAIN_JOB: &str = r#"
printf 'P1\n16 8\n' >sea.pbm
for row in 1 2 3 4 5 6 7 8; do echo 1111100001111111 >>sea.pbm; done
cat >kernel <<'X'
#!/bin/sh
test "$DC_SUBTASK$DC_ATTEMPT" != 11 || kill -9 $$
set -- $DC_BLOCK
head -c $((($3 - $1) * ($4 - $2))) /dev/zero | tr '\0' '\007' >part.$DC_SUBTASK
echo 7
X
chmod 755 kernel
"$1" --domain sea.pbm --split 4 --result stdout --merge concat:sevens ./kernel
test "$(cat sevens)" = "$(printf '7\n7\n7\n7')"
"#;

#[test]
fn standalone_dcrun_acts_as_its_own_starter() {
    let test_dir = TestDir::new();
    fs::create_dir(test_dir.path("bin")).unwrap();
    let alone = test_dir.path("bin/dcrun");
    fs::copy(built_path("dcrun"), &alone).unwrap();
    let done =
        test_dir.command("sh").args("-eu -c").arg(MAIN_JOB).arg("sh").arg(&alone).run().assert_status(0);
    done.assert_stderr(&["killed by signal 9 (SIGKILL)", "; starts again"]);
    test_dir.assert_no_processes();
    // The single binary also works as the program through which MPI's launcher starts each rank.
    for mpicc in ["mpicc.openmpi", "mpicc.mpich"] {
        let Some(kernel) = dc_integration::mpi_fixture("mpi_ring", mpicc) else { continue };
        test_dir.command(&alone).args("-n 2").arg(kernel).run().assert_status(0);
    }
}

/// Tests the package in a clean root. Arguments: a directory for the root, and the package.
const IN_CLEAN_ROOT: &str = r##"
mount -t tmpfs dc "$1"
mkdir "$1/up" "$1/work" "$1/root"
mount -t overlay dc -o "lowerdir=/,upperdir=$1/up,workdir=$1/work" "$1/root"
for dir in proc sys dev; do mount --rbind "/$dir" "$1/root/$dir"; done
cp "$2" "$1/root/dc.deb"
printf '%s' "$3" >"$1/root/job"
exec chroot "$1/root" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root sh -eu -c '
rm -f /var/lib/man-db/auto-update # else all pages of the machine are indexed
dpkg -i /dc.deb
mkdir /clean
cd /clean
sh -eu /job dcrun
dpkg -V dcrun
dpkg -s dcrun | grep Depends
ls /usr/libexec/dc
/usr/bin/python3 -c "import dcspool; dcspool.result(b\"x\")"
printf "#include <dcspool.h>\nint main(void) { return dc_progress(0) != 0; }\n" >k.c
gcc k.c -ldcspool -o k
dcrun -n 2 ./k
test -e /usr/share/zsh/vendor-completions/_dcrun -a -e /usr/share/fish/vendor_completions.d/dcctl.fish
for shell in $(ls /bin/sh /bin/tcsh /bin/fish); do
    install /dev/null /usr/bin/sbatch
    test "$(echo "printenv PATH" | $shell -l | grep -c dc/slurm)" = 0
    rm /usr/bin/sbatch
    echo "/usr/bin/which sbatch" | $shell -l | grep -x /usr/libexec/dc/slurm/sbatch
done
man -w dcrun dcsched >/dev/null || test ! -e /usr/bin/man
bash -eu -c ". /usr/share/bash-completion/completions/dcctl
    COMP_LINE=\"dcctl dr\" COMP_POINT=8; _dc dcctl dr; echo completes \${COMPREPLY[*]}
    COMP_LINE=\"dcrun --res\" COMP_POINT=11; _dc dcrun --res; echo completes \${COMPREPLY[*]}"
dpkg-statoverride --add root root 4750 /usr/libexec/dc/dc-exec
rm -f /usr/bin/srun
dc-setup links
env PATH=/usr/bin:/bin sbatch --version
dpkg --purge dcrun
test -z "$(dpkg-statoverride --list /usr/libexec/dc/dc-exec)"
test ! -L /usr/bin/sbatch -a ! -e /usr/libexec/dc -a ! -e /usr/lib/dc
'
"##;

#[test]
#[ignore = "slow; a part of tools/trust"]
fn debian_package_works_in_a_clean_root() {
    let test_dir = TestDir::new();
    let can_mount =
        test_dir.command("unshare").args("-m mount -t tmpfs dc").arg(test_dir.path("")).run().code() == 0;
    if !can_mount {
        dc_test_support::skip!("a clean root takes root and mounts");
        return;
    }
    let made = test_dir
        .command(workspace_root().join("tools/deb"))
        .arg(test_dir.path(""))
        .env("RELEASE", directory());
    made.env("DPKG_DEB_COMPRESSOR_TYPE", "none")
        .start()
        .finish_within(5 * dc_integration::DEADLINE)
        .assert_status(0);
    let package = fs::read_dir(test_dir.path("")).unwrap().map(|e| e.unwrap().path()).next().unwrap();
    fs::create_dir(test_dir.path("clean")).unwrap();
    let unshare = test_dir.command("unshare").args("-m sh -eu -c").arg(IN_CLEAN_ROOT).arg("sh");
    let done = unshare.arg(test_dir.path("clean")).arg(package).arg(MAIN_JOB).run().assert_status(0);
    for name in ["dcgather-mpich", "dcgather-openmpi"] {
        assert_eq!(done.stdout_text().contains(name), directory().join(name).exists(), "{done}");
    }
    assert!(
        done.stdout_text().lines().any(|line| line.starts_with("Depends") && !line.contains("mpi")),
        "{done}"
    );
    assert!(done.stdout_text().contains("completes drain\n"), "{done}");
    assert!(
        done.stdout_text()
            .contains("completes --reservation --result --restarts --restart-on --restart-with --resume\n"),
        "{done}"
    );
}

/// Runs tools/gather as `make build` does, with only these programs in `PATH`.
#[test]
fn unbuildable_dcgather_prints_one_line() {
    let test_dir = TestDir::new();
    let links = "mkdir bin && ln -s $(which bash dirname mkdir rm grep cat) bin";
    test_dir.command("sh").arg("-c").arg(links).run().assert_status(0);
    let build = |wanted: &str| {
        let gather = test_dir
            .command(workspace_root().join("tools/gather"))
            .arg("--if-possible")
            .env("PATH", test_dir.path("bin"));
        gather
            .env("CARGO_TARGET_DIR", test_dir.path("target"))
            .run()
            .assert_status(0)
            .assert_stderr_line(&[wanted]);
    };
    build("no MPI is found");
    test_dir.write_script("bin/mpicc", "exit 1");
    build("mpicc does not compile");
    test_dir.write_script("bin/mpicc", "echo '#define OPEN_MPI 1'");
    test_dir.write_script("bin/cargo", "echo 'Unable to find libclang' >&2; exit 101");
    build("install libclang-dev");
    test_dir.write_script("bin/cargo", "exit 101");
    build("release-openmpi.log has the compiler's messages");
}

/// Installs the module with pip from `source`, and hands over a result with it.
fn check_pip_install(test_dir: &TestDir, source: &str, library: Option<&Path>) {
    let mut pip = test_dir
        .command("python3")
        .args("-m pip install --quiet --target")
        .arg(test_dir.path("modules"))
        .arg(source);
    if let Some(library) = library {
        pip = pip.env("DCSPOOL_LIBRARY", library);
    }
    pip.run().assert_status(0);
    let hands_over = "import dc, dcspool; dcspool.result(dc.Executor(1).submit(lambda: b'x').result())";
    test_dir
        .command("python3")
        .arg("-c")
        .arg(hands_over)
        .env("PYTHONPATH", test_dir.path("modules"))
        .run()
        .assert_status(0);
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn python_module_installs_with_pip() {
    let test_dir = TestDir::new();
    if test_dir.command("python3").args("-m pip --version").run().code() != 0 {
        dc_test_support::skip!("there is no pip");
        return;
    }
    let module = workspace_root().join("python");
    check_pip_install(&test_dir, module.to_str().unwrap(), Some(&built_path("libdcspool.so")));
}

/// Takes minutes to build: run by `tools/trust installs`.
#[test]
#[ignore = "builds everything twice"]
fn dc_installs_from_a_git_url() {
    let test_dir = TestDir::new();
    let url = format!("file://{}", workspace_root().display());
    // The registry and the toolchain are in the caller's home.
    let own = |name: &str, below: &str| {
        std::env::var_os(name)
            .unwrap_or_else(|| Path::new(&std::env::var_os("HOME").unwrap()).join(below).into())
    };
    let cargo = test_dir.command("cargo").env("CARGO_HOME", own("CARGO_HOME", ".cargo"));
    let cargo = cargo.env("RUSTUP_HOME", own("RUSTUP_HOME", ".rustup"));
    let cargo = cargo.args("install --quiet --locked --root").arg(test_dir.path("")).args("--git").arg(&url);
    cargo.arg("dcrun").start().finish_within(BUILD_TIMEOUT).assert_status(0);
    test_dir
        .command("sh")
        .args("-eu -c")
        .arg(MAIN_JOB)
        .arg("sh")
        .arg(test_dir.path("bin/dcrun"))
        .run()
        .assert_status(0);
    eprintln!("trust: dcrun from a git URL runs its main job: 1 installation");
}

#[test]
fn the_package_changes_no_protocol_under_a_running_job() {
    let test_dir = TestDir::new();
    let preinst = std::fs::read_to_string(workspace_root().join("contrib/debian/preinst")).unwrap();
    test_dir.write("preinst", preinst.replace("@PROTOCOL@", "9"));
    let script = r#"export DPKG_ROOT=$(pwd -P); dir=$DPKG_ROOT/usr/libexec/dc
        mkdir -p $dir; cp /bin/sh $dir/dc-starter; mkfifo begun end
        try() { sh preinst upgrade; echo $?; }
        try
        $dir/dc-starter -c 'echo >begun; read line <end' & read line <begun
        try; echo 8 >$dir/protocol; try; echo 9 >$dir/protocol; try
        echo >end; wait"#;
    let done = test_dir.command("sh").arg("-c").arg(script).run().assert_stderr(&["drain this node"]);
    assert_eq!(done.stdout_text(), "0\n1\n1\n0\n");
}
