//! Accounts by command, and the reports on them. The commands are those that portals and exporters send.

use super::SlurmCommandCluster;
use dc_integration::OneHostCluster;
use nix::sys::signal::{Signal, kill};

#[test]
fn a_portal_keeps_accounts_with_sacctmgr() {
    let mut site = SlurmCommandCluster::new(OneHostCluster::start());
    let first = "sacctmgr: warning: this is the first account: from here on only the users of accounts may submit jobs\n";
    site.assert_output("sacctmgr -Q -i create account name=sea cluster=dc Fairshare=5", first);
    site.assert_output("sacctmgr -Q -i create account name=sea cluster=dc", " Nothing new added.\n[1]");
    site.assert_output("dcctl add account land parent=sea cores=1", "account land is added\n");
    site.assert_output("sacctmgr -Q -i create user name=$(id -un) cluster=dc account=sea,land MaxJobs=4", "");
    site.assert_output(
        "sacctmgr -Q -i modify user User=$(id -un) where Cluster=dc set DefaultAccount=land",
        "",
    );
    site.assert_output("sacctmgr show user User=$(id -un) Cluster=dc Format=DefaultAccount -Pn", "land\n");
    site.assert_output("sacctmgr delete account land </dev/null | tail -n 1", "(N/y):  Changes Discarded\n");

    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.submit("-H --wrap true", 1);
    site.assert_output("squeue -ho %a", "land\n");
    site.assert_output("sbatch -c2 --wrap true 2>&1 | grep -c 'account land may have 1 core'", "1\n");
    site.assert_output("sacctmgr -i delete account sea 2>&1 | grep -c 'job 1 belongs to user'", "1\n");
    site.assert_output("sacctmgr -Q -i modify account sea where Cluster=dc set GrpSubmitJobs=0", "");
    site.assert_output("sbatch --wrap true 2>&1 | grep -c 'account sea may have 0 submitted jobs'", "1\n");
    let list = "sacctmgr -nP show assoc format=Account,ParentName,Share,GrpCPU,GrpSubmit,MaxJobs";
    let listed = "root||1|||\nsea|root|5||0|\nsea||1|||4\nland|sea|1|1||\nland||1|||4\n";
    site.assert_output(list, listed);

    site.assert_output("sacctmgr dump dc file=dump; scancel 1", "");
    site.wait_for_output("sacctmgr -Q -i delete account where name=sea cluster=dc", "");
    site.assert_output("sacctmgr -Q -i delete account where name=sea cluster=dc", " Nothing deleted\n[1]");
    site.assert_output(
        "sacctmgr -i load /dev/null",
        "sacctmgr: error: /dev/null is empty: dump the accounts again\n[1]",
    );
    site.assert_output("tr '\\n' '\\r' <dump >returns; sacctmgr -Q -i load file=returns", first);
    site.assert_output("sacctmgr -Q -i load file=dump", " Nothing new added.\n");
    site.assert_output(list, listed);
}

#[test]
fn a_limit_holds_until_the_nodes_have_reported_after_a_restart() {
    let mut site = SlurmCommandCluster::new(OneHostCluster::start());
    site.sh("dcctl add account sea cores=2; dcctl add user $(id -un) account=sea");
    site.sh("dcrun --detach -w n1 -n 2 sh -c \"$WAITS\"");
    site.wait_for_output("squeue -ho %t", "R\n");
    site.submit("-w n2 --wrap true", 2);
    let first_node = site.0.pids()[1];
    kill(first_node, Signal::SIGSTOP).unwrap();
    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.wait_for_output("sinfo -hn n2 -o %t", "idle\n");
    let state = site.sh("squeue -ht all -j 2 -o %t");
    kill(first_node, Signal::SIGCONT).unwrap();
    assert_eq!(state, "PD\n");
    site.sh("touch go");
    site.wait_for_output("squeue -ht all -j 2 -o %t", "CD\n");
}

#[test]
fn a_task_takes_its_own_time_limit_into_no_qos_that_forbids_it() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    site.sh("dcctl add qos short time_max=20; dcctl add account sea qos+=short; dcctl add user $(id -un) account=sea");
    site.submit("-H -t 10 -a 1-2 --wrap true", 1);
    site.assert_output("dcctl update 1_2 time=600 >/dev/null", "");
    site.assert_output("dcctl update 1 qos=short 2>&1 | grep -c 'a task has a time limit of its own'", "1\n");
}

#[test]
fn commands_at_the_same_time_lose_no_change() {
    let site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
    site.assert_output("dcctl add account sea >/dev/null 2>&1", "");
    site.assert_output("for n in 1 2 3 4 5 6; do (dcctl add qos q$n && dcctl modify account sea qos+=q$n) >/dev/null & done; wait", "");
    site.assert_output("sacctmgr -nP show account sea withassoc format=qos", "normal,q1,q2,q3,q4,q5,q6\n");
}

#[test]
fn what_dc_toml_defines_stays_the_files() {
    let site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
    site.0.configure(
        "[[accounts]]\nname = 'sea'\nusers = 'all'\ncores = 4\n[[qos]]\nname = 'fast'\naccounts = []",
    );
    site.assert_output("dcctl reload >/dev/null", "");
    let refusal =
        "sacctmgr: error: account sea is defined in dc.toml: change it there, and run dcctl reload\n[1]";
    site.assert_output("sacctmgr -i modify account sea set GrpCPUs=8", refusal);
    site.assert_output("sacctmgr -nP show assoc account=sea format=GrpTRES,QOS", "cpu=4|normal\n|normal\n");
    site.assert_output("dcctl add account below parent=sea", "account below is added\n");
    site.assert_output(
        "dcctl accounts -nP -o name,source | sed \"\\$s/^$(id -un)/root/\"",
        "fast|dc.toml\nnormal|default\nbelow|command\nsea|dc.toml\nroot|dc.toml\n",
    );
    site.assert_output(
        "sacctmgr -i modify account root set GrpCPUs=1 2>&1 | grep -c 'does not hold for'",
        "1\n",
    );
}

#[test]
fn an_account_whose_parent_has_left_dc_toml_can_be_moved() {
    let site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
    site.0.configure("[[accounts]]\nname = 'Sea'\nusers = 'all'");
    site.sh("dcctl reload; dcctl add account below parent=sea");
    site.assert_output(
        "sacctmgr dump file=dump 2>/dev/null; sacctmgr -i load file=dump",
        " Nothing new added.\n",
    );
    site.0.configure("[[accounts]]\nname = 'ocean'");
    site.sh("dcctl reload");
    site.assert_output("dcctl modify account below parent=ocean", "account below is changed\n");
    site.assert_output(
        "sacctmgr -nP show assoc account=ocean withsubaccounts format=account",
        "ocean\nbelow\n",
    );
}

#[test]
fn settings_of_a_group_member_give_no_access_of_their_own() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    let others = "[[accounts]]\nname = 'other'\nusers = 'all'";
    let gid = nix::unistd::getgid();
    site.0.configure(&format!("[[accounts]]\nname = 'lab'\nusers = ['@{gid}']\n{others}"));
    site.sh("dcctl reload");
    let user = "$(id -un)";
    site.sh(&format!("dcctl modify user {user} account=lab MaxJobs=2"));
    site.sh(&format!("dcctl add account new; dcctl add user {user} account=new"));
    let list = format!("sacctmgr -nP show user {user} withassoc account=lab format=defaultaccount,maxjobs");
    site.assert_output(&list, "lab|2\n");
    site.0.configure(&format!("[[accounts]]\nname = 'lab'\nusers = []\n{others}"));
    site.sh("dcctl reload");
    let submit = "sbatch -H -A lab --wrap true >/dev/null 2>&1 && echo taken || echo refused";
    site.assert_output(submit, "refused\n");
    site.sh(&format!("dcctl add user {user} account=lab"));
    site.assert_output(submit, "taken\n");
}

#[test]
fn a_definition_that_dc_toml_has_replaced_can_be_deleted() {
    let site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
    site.sh("dcctl add account sea 2>&1");
    site.0.configure("[[accounts]]\nname = 'sea'");
    site.sh("dcctl reload 2>&1; sacctmgr -i delete account sea 2>&1");
    site.0.configure("");
    site.sh("dcctl reload");
    site.assert_output("sacctmgr -nP show account sea", "");
}

#[test]
fn a_long_dump_says_how_far_it_was_loaded() {
    let site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
    site.sh("(echo Account - top; echo Parent - top; seq -f 'Account - a%g' 1100; echo User - @b) >dump");
    site.assert_output(
        "sacctmgr -i load file=dump 2>&1 | grep -o '[0-9]* of [0-9]* changes were made'",
        "1000 of 1102 changes were made\n",
    );
    site.sh("sed -i /@b/d dump; sacctmgr -i load file=dump 2>&1");
    site.assert_output("dcacct -A top --children --by account -n 2>/dev/null", "");
}

#[test]
fn reports_count_a_job_while_it_runs() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    site.sh(
        "dcctl add account sea; dcctl add account land parent=sea; dcctl add user $(id -un) account=land",
    );
    site.submit("-N2 -c2 --wrap \"$WAITS\"", 1);
    site.submit("--nice=7 -H --wrap true", 2);
    site.assert_output("squeue -hj2 -o %y; scontrol update job=2 nice=9; squeue -hj2 -o %y; scontrol top 2; squeue -hj2 -o %y", "7\n9\n0\n");
    let by_account = "sreport -nP -t seconds cluster AccountUtilizationByUser start=now-1hours end=now format=Account,Used";
    let equal_and_used =
        "awk -F'|' '{ print $1 } $2 < 4 || NR > 1 && $2 != last { print \"wrong\" } { last = $2 }'";
    site.wait_for_output(&format!("{by_account} | {equal_and_used}"), "root\nsea\nland\nland\n");
    site.assert_output(
        "sreport -nP -t hours cluster utilization start=now-2hours end=now format=Down,Reported",
        "|8\n",
    );
    site.assert_output("sreport -nP user top start=1/1/20 end=now accounts=SEA format=Account", "land\n");
    site.assert_output("sreport -nP user top start=now-1hours end=now format=Account", "land\n");
    site.assert_output("dcacct -nP --by account,qos --children -o account,qos", "land|normal\nsea|normal\n");
    site.assert_output(
        "sdiag | grep -E '^Jobs (submitted|running|pending)'",
        "Jobs submitted: 2\nJobs pending:   1\nJobs running:   1\n",
    );
    site.assert_output("sshare -nP -A land -o NormShares", "1.000000\n1.000000\n");
    site.sh("touch go");
}

#[test]
fn sshare_lists_users_before_their_first_job() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    site.sh(
        "dcctl add account b,c; dcctl add account a parent=b; dcctl add user daemon account=a fairshare=7",
    );
    site.assert_output("sshare -anP", "b||1|0|\na||1|0|\na|daemon|7|0|\nc||1|0|\n");
}

#[test]
fn a_change_of_the_root_account_can_be_taken_back() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    site.sh("sacctmgr -i modify account root set maxjobs=3; sacctmgr -i delete account root");
    site.assert_output("srun -Q echo admitted", "admitted\n");
}
