//! What bob makes in a directory that he shares with ann does not harm her jobs, and her files keep their readers.

use super::site::MultiUserSite;
use dc_integration::{built_path, workspace_root};
use std::fs;
use std::process::Command;

/// Root's shell in the public directory /mnt. `ann` and `bob` run a command as that user, and `plant KIND NAME...` has bob
/// take names. His links lead to a private file of ann's, as do those in his directories.
const PRELUDE: &str = r#"
as() { setpriv --reuid $1 --regid $1 --init-groups env HOME=/home/$1 TMPDIR=/mnt "${@:2}"; }
ann() { as ann "$@"; }
bob() { as bob "$@"; }
plant() {
    for name in "${@:2}"; do
        case $1 in
        file) bob sh -c "umask 0; echo planted >$name" ;;
        link) bob ln -s /home/ann/thesis $name ;;
        directory)
            bob mkdir -m 777 $name $name/running
            for inner in 1 sets snapshots-1-0 running/0; do bob ln -s /home/ann/thesis $name/$inner; done ;;
        esac
    done
}
refused() { if said=$("${@:2}" 2>&1) || [[ $said != *"$1"* ]]; then echo "not refused: ${*:2}: $said"; fi; }
cd /mnt
ann sh -c 'echo thesis >~/thesis'
"#;

const MODEL: &str = r#"
#include <dcarrays.h>
int main(int argc, char **argv) {
    static double depth[64];
    uint64_t shape[2];
    MPI_Init(&argc, &argv);
    dc_start(MPI_COMM_WORLD, 0, 0);
    dc_array("depth", DC_F8, 1, depth, dc_array_shape(shape));
    dc_state("depth");
    dc_snapshot("depth", 1);
    dc_step(1, 1);
    dc_finish("depth");
    return MPI_Finalize();
}
"#;

fn start(what: &str) -> Option<MultiUserSite> {
    let mut site = MultiUserSite::start(what)?;
    site.host().sh("mount -t tmpfs -o mode=1777 none /mnt").run().assert_status(0);
    // Only a new dcd sees the mount.
    site.reconfigure("", "");
    Some(site)
}

/// Returns what the script prints, and checks that ann's private file is unchanged.
#[track_caller]
fn run(site: &MultiUserSite, script: &str) -> String {
    let ended = site.as_user("root", "bash").arg("-ec").arg(format!("{PRELUDE}{script}")).run();
    assert_eq!(fs::read(site.host().outside_path("/home/ann/thesis")).unwrap(), b"thesis\n");
    ended.assert_status(0).stdout
}

#[test]
fn waiting_jobs_complete_although_another_user_has_made_their_names() {
    if dc_test_support::skip::lacks_programs(&["mpicc.openmpi"]) {
        return;
    }
    let Some(site) = start("names that another user makes first") else { return };
    let path = |name: &str| site.host().outside_path(format!("/mnt/{name}"));
    fs::write(path("model.c"), MODEL).unwrap();
    let mut compiler = Command::new("mpicc.openmpi");
    compiler.arg("-I").arg(workspace_root().join("spool/capi/include")).arg(path("model.c"));
    compiler.arg(built_path("libdcspool.a")).args(["-lm", "-lpthread", "-ldl", "-o"]).arg(path("model"));
    assert!(compiler.status().unwrap().success());
    let script = r#"
    echo 'P1 2 1 1 1' >mask.pbm
    echo 'exec 3>save; echo half >&3; until grep -qs save .dc-saving-*.*; do sleep 0.02; done; exec 3>&-' >saver
    for kind in file directory link; do
        mkdir -m 1777 /mnt/$kind; cd /mnt/$kind
        gate=$(ann dcbatch --parsable -H -o /dev/null --wrap true)
        jobs=$(
            ann dcbatch --parsable -d afterany:$gate -o script.out --wrap 'echo kept >$DC_TMPDIR/x; srun cat $DC_TMPDIR/x'
            ann dcrun -q --detach -d afterany:$gate -n 1 --checkpoint-files save sh ../saver
            ann dcrun -q --detach -d afterany:$gate -n 1 --domain ../mask.pbm --save-state . --merge grid:depth.raw ../model
        )
        plant $kind .dc-watching
        for job in $jobs; do
            uuid=$(bob dcqueue -h -j $job -o uuid | tr -d ' ')
            plant $kind /mnt/dc-$job-${uuid::8} /dev/shm/{.dc-4201-${uuid::8},dc-mpi-$uuid{,-0}} \
                .dc-{arrays-$uuid,saving-$uuid-0,sample-$uuid} $uuid-1{.pending,-0}
        done
        ann dcctl release $gate >&2
        ann dcctl wait $jobs >&2
        echo $(cat script.out) $(stat -c %U depth.raw dc-state)
    done
    find /mnt -user ann -name '.dc-arrays-*'"#;
    assert_eq!(run(&site, script), "kept ann ann\n".repeat(3));
}

#[test]
fn a_name_of_the_users_choice_is_refused_if_another_user_has_made_it() {
    let Some(site) = start("planted output files") else { return };
    let script = r#"
    for kind in file link; do
        plant $kind $kind
        refused 'another user' ann dcrun --local --result stdout --merge concat:$kind echo new
        refused 'another user' ann dcrun --local --json=$kind true
        refused 'denied' ann dcrun --local -o $kind echo new
        refused 'denied' ann dcrun -n 1 -o $kind echo new
        job=$(ann dcbatch --parsable -H --wrap 'echo new')
        plant $kind dc-$job.out
        ann dcctl release $job >&2
        refused '' ann dcctl wait $job
    done
    ann dcrun --local --continue own --keep false 2>/dev/null || bob ln -s own job
    refused 'another user' ann dcrun --local --resume job
    cat file"#;
    assert_eq!(run(&site, script), "planted\n");
}

#[test]
fn no_link_in_another_users_directory_is_followed_and_no_pipe_of_theirs_is_written() {
    let Some(site) = start("planted directories and pipes") else { return };
    let script = r#"
    bob mkdir -m 777 results; bob ln -s /home/ann/thesis results/out; bob ln -s /home/ann linked
    bob mkfifo -m 666 pipe
    for name in results/out linked/thesis linked/new pipe; do
        refused 'another user' ann dcrun --local --merge concat:$name echo new
        refused 'another user' ann dcrun --local --json=$name true
        refused 'denied' ann dcrun -n 1 -o $name echo new
    done
    bob sh -c 'echo planted | dcspool save --step 1; chmod -R a+rwX dc-spool'
    refused 'another user' ann dcspool restore
    job=$(ann dcbatch --parsable -W -o gone --wrap 'echo own'); rm gone; plant file gone
    [ "$(ann dclog $job)" != planted ]
    bob ln -s results project; ann dcrun --local -q -o project/log echo new
    cat results/log; [ ! -e /home/ann/new ]"#;
    assert_eq!(run(&site, script), "new\n");
}

#[test]
fn the_logs_of_a_notification_and_a_merge_avoid_a_name_that_is_taken() {
    let Some(site) = start("planted logs") else { return };
    let script = r#"
    for kind in file link; do
        job=$(ann dcrun -q --detach -i none -n 1 --notify 'echo note' --result stdout --merge exec:cat \
            sh -c "until [ -e go-$kind ]; do sleep 0.02; done; echo result")
        plant $kind dc-$job.notify dc-$job.merge; touch go-$kind
        until grep -qs note dc-$job.notify.*; do sleep 0.02; done
        cat dc-$job.merge.* dc-$job.notify dc-$job.merge
    done"#;
    assert_eq!(run(&site, script), "result\nplanted\nplanted\nresult\nthesis\nthesis\n");
}

#[test]
fn a_step_does_not_run_where_another_user_has_taken_its_tmpdir() {
    let Some(site) = start("a step's TMPDIR") else { return };
    // For the step it is as if it came to another node.
    let script = r#"
    job=$(ann dcbatch --parsable -o out --wrap 'top=${DC_TMPDIR%/*}; rm -r $top; echo $top >name
        until [ -e go ]; do sleep 0.02; done; srun touch ran')
    until [ -s name ]; do sleep 0.02; done
    plant directory $(cat name); touch go
    refused '' ann dcctl wait $job
    [ ! -e ran ]; grep -c 'another user' out"#;
    assert_eq!(run(&site, script), "1\n");
}

#[test]
fn private_directories_are_made_although_a_user_has_taken_their_name() {
    let Some(mut site) = start("a planted dc-jobs") else { return };
    site.reconfigure("private = /mnt", "");
    let script = "for kind in file directory link; do
        rm -rf dc-jobs; plant $kind dc-jobs; ann env -C /home/ann dcrun -q -n 1 echo $kind
        until [ -z \"$(ls dc-jobs)\" ]; do sleep 0.02; done
    done";
    assert_eq!(run(&site, script), "file\ndirectory\nlink\n");
}

#[test]
fn a_replaced_file_keeps_its_group_mode_and_acl() {
    let Some(site) = start("the readers of a merged file") else { return };
    // The ACL lets bob read, and the file's group nothing.
    let script = r#"
    set_acl() {
        python3 -c 'import os, struct, sys
entries = [(1, 6, -1), (2, 4, 4202), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
os.setxattr(sys.argv[2], "system.posix_acl_" + sys.argv[1], b"\2\0\0\0" + b"".join(struct.pack("<HHi", *it) for it in entries))' "$@"
    }
    merge() { ann dcrun --local -q --result stdout --merge concat:$1 sh -c 'touch /mnt/ran; echo new'; }
    install -d -o ann /var/lib/project; cd /var/lib/project
    for name in plain shared foreign; do install -m 640 -o ann -g extra /dev/null $name; done
    chgrp bob foreign; set_acl access shared; set_acl default .
    refused 'not in its group 4202' merge foreign
    [ ! -e /mnt/ran ]
    for name in plain shared; do merge $name; echo $(stat -c '%G %a' $name) $(bob cat $name || echo closed); done"#;
    assert_eq!(run(&site, script), "extra 640 closed\nextra 640 new\n");
}

#[test]
fn python_follows_the_same_rules() {
    let Some(site) = start("the files of map_blocks") else { return };
    let module = site.host().outside_path("/mnt/shared.py");
    fs::copy(workspace_root().join("python/dc/_shared.py"), module).unwrap();
    let script = r#"
    call() { ann python3 -c "from shared import *; $1"; }
    for kind in file directory link; do
        plant $kind $kind
        refused 'another user' call "follow_trusted(Path('$kind'))"
    done
    bob ln -s /home/ann linked
    refused 'another user' call "follow_trusted(Path('linked/new'))"
    install -m 640 -o ann -g extra /dev/null old; ann touch new
    call "copy_access(follow_trusted(Path('old')), Path('new'))"
    stat -c '%G %a' new"#;
    assert_eq!(run(&site, script), "extra 640\n");
}
