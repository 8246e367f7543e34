//! What a job gets from the process that submits it, and what from its node.

use super::site::MultiUserSite;
use dc_integration::until;

impl MultiUserSite {
    /// The words that a script of ann's prints. It has Slurm's commands, and `batch` shows the output of an sbatch.
    #[track_caller]
    fn ann_sees(&self, script: &str) -> String {
        let start =
            "mkdir -p bin; for name in sbatch srun salloc; do ln -sf $(command -v dcrun) bin/$name; done
            PATH=~/bin:$PATH; batch() { sbatch -Q -W -o out \"$@\"; cat out; }";
        let ended = self.as_user("ann", "bash").arg("-ec").arg(format!("{start}\n{script}")).run();
        Vec::from_iter(ended.assert_status(0).stdout.split_whitespace()).join(" ")
    }

    /// Adds lines to exec.conf and to `[node]`, and restarts the node.
    pub(super) fn reconfigure(&mut self, of_exec: &str, of_node: &str) {
        let script = format!("echo '{of_exec}' >>/etc/dc/exec.conf; echo '{of_node}' >>/etc/dc/dc.toml");
        self.host().sh(&script).run().assert_status(0);
        self.kill_dcd("node");
        self.start_dcd("node");
        self.wait_for_nodes(1);
    }
}

#[test]
fn a_job_has_the_submitters_group_if_its_user_is_a_member() {
    let Some(site) = MultiUserSite::start("the group of newgrp") else { return };
    let with_group = |gid, script| {
        let user =
            format!("-C /home/ann HOME=/home/ann setpriv --reuid 4201 --regid {gid} --clear-groups sh -c");
        site.as_user("root", "env").args(&user).arg(script).run().assert_status(0)
    };
    let script =
        "dcbatch -W -o out --wrap 'id -g; srun id -g' >&2; cat out; stat -c %g out; dcrun -n 1 id -g";
    assert_eq!(with_group(4300, script).stdout, "4300\n".repeat(4));
    for script in ["dcrun -q -n 1 id -g", "dcbatch -W -o out -e err --wrap 'id -g' >&2; cat out; cat err >&2"]
    {
        let foreign = with_group(4202, script);
        assert!(foreign.stdout == "4201\n" && foreign.stderr.contains("group 4202"), "{foreign:?}");
    }
}

#[test]
fn only_the_chosen_soft_limits_travel() {
    let Some(mut site) = MultiUserSite::start("resource limits") else { return };
    let limits = |site: &MultiUserSite, command| {
        site.ann_sees(&format!(
            "ulimit -t 900 -f 70000; {command} \"bash -c 'ulimit -St; ulimit -Ht; ulimit -Sf'\""
        ))
    };
    assert_eq!(limits(&site, "dcrun -n 1 sh -c"), "900 unlimited 70000");
    assert_eq!(limits(&site, "batch --propagate=NONE --wrap"), "unlimited unlimited unlimited");
    assert_eq!(limits(&site, "srun --propagate=FSIZE sh -c"), "unlimited unlimited 70000");
    site.reconfigure("limit.cpu = 2000", "propagate = \"cpu\"");
    assert_eq!(limits(&site, "batch --wrap"), "2000 2000 unlimited");
    assert_eq!(limits(&site, "batch --propagate --wrap"), "2000 2000 70000");
}

#[test]
fn a_runtime_directory_is_named_only_where_it_exists() {
    let Some(site) = MultiUserSite::start("XDG_RUNTIME_DIR") else { return };
    let script = "for path in /run/user/4201 /home; do XDG_RUNTIME_DIR=$path batch --wrap 'echo ${XDG_RUNTIME_DIR-unset}'; done";
    assert_eq!(site.ann_sees(script), "unset /home");
}

#[test]
fn a_missing_tmpdir_is_made_or_replaced() {
    let Some(site) = MultiUserSite::start("a missing TMPDIR") else { return };
    let script =
        "for path in ~/new/tmp /proc/tmp; do srun --export=ALL,TMPDIR=$path sh -c 'ls -d $TMPDIR'; done";
    assert_eq!(site.ann_sees(script), "/home/ann/new/tmp /tmp");
}

#[test]
fn mem_bind_reaches_the_tasks_of_steps() {
    if !std::path::Path::new("/proc/self/numa_maps").exists() {
        return dc_test_support::skip!("this kernel has no NUMA");
    }
    let Some(site) = MultiUserSite::start("--mem-bind") else { return };
    let script = "policy='grep -Eom1 default|(bind|prefer):0 /proc/self/numa_maps'; export policy
        for bind in none rank prefer,map_mem:0; do srun --mem-bind=$bind $policy; done
        batch --mem-bind=mask_mem:1 --wrap 'srun $policy'; salloc --mem-bind=rank srun $policy
        srun --mem-bind=map_mem:63 true || echo refused";
    assert_eq!(site.ann_sees(script), "default bind:0 prefer:0 bind:0 bind:0 refused");
}

#[test]
fn one_task_of_a_hanging_starter_is_cancelled_and_the_others_complete() {
    let Some(site) = MultiUserSite::start("a task of a hanging starter") else { return };
    let script = "task='trap \"touch signalled\" USR1
        echo $PPID >starter$SLURM_ARRAY_TASK_ID; until [ -e go ]; do sleep 0.1; done'
        job=$(sbatch --parsable -a 1-3%2 --wrap \"$task\")
        until [ -s starter1 -a -s starter2 ]; do sleep 0.1; done
        # A starter that passes a signal on has reported the task's start.
        dccancel -s USR1 ${job}_2 >&2; until [ -e signalled ]; do sleep 0.1; done
        kill -STOP $(cat starter1); dccancel ${job}_2 >&2; dcctl wait ${job}_2 >&2 || echo cancelled
        kill -CONT $(cat starter1); touch go; dcctl wait ${job}_1 ${job}_3 >&2";
    assert_eq!(site.ann_sees(script), "cancelled");
}

#[test]
fn a_script_and_its_steps_share_private_directories() {
    let Some(mut site) = MultiUserSite::start("a private /tmp") else { return };
    site.host().sh("mount -t tmpfs none /mnt; touch /mnt/of-the-host").run().assert_status(0);
    site.reconfigure("private = /mnt /dev/shm", "");
    let script = "batch --wrap 'touch /mnt/a /dev/shm/b; srun ls /mnt /dev/shm/b'
        dcrun -n 1 sh -c 'ls /mnt; touch /mnt/c; chmod 500 /mnt; false' || ls /mnt";
    assert_eq!(site.ann_sees(script), "/dev/shm/b /mnt: a dc-jobs of-the-host");
    let refused = site.ann_sees("job=$(sbatch --parsable -W -D /mnt --wrap true) || dcctl explain $job");
    assert!(refused.contains("deleted with its private /mnt"), "{refused}");
    for command in ["srun", "salloc srun", "salloc dcrun -n 1"] {
        let refused = site.ann_sees(&format!("! {command} -o /mnt/out echo lost 2>&1"));
        assert!(refused.contains("deleted with its private /mnt"), "{command}: {refused}");
    }
    assert_eq!(site.ann_sees("batch --wrap 'srun -o /mnt/out echo kept; cat /mnt/out'"), "kept");
    let left = || site.host().sh("find /mnt/dc-jobs /dev/shm/dc-jobs -mindepth 1").run().stdout;
    until("the removal", || left().is_empty().then_some(()));
}
