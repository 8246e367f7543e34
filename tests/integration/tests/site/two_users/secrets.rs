//! One user plants a secret wherever a job takes text, and another searches all that the cluster shows.

use super::site::MultiUserSite;
use dc_integration::{built_path, until, workspace_root};
use std::fs;

/// Adds dcweb and Slurm's commands, and a directory that all users share. Jobs would not see a new mount.
const INSTALL: &str = r#"set -eu
install -m 755 "$1" /usr/local/bin
"$2" dcrun /usr/local/bin
install -d -m 1777 /home/shared
"#;

/// Jobs 1 to 5 fail, 6 is held, and 7 and 8 serve a page each. Each secret begins with `planted`.
const PLANT: &str = r#"set -eu
umask 022
export KEY=planted-variable
mkdir planted-gone planted-dir
printf '#!/bin/sh\n: planted-text\nsrun true planted-step\nexit 3\n' >planted-dir/job
dcbatch -H -o /dev/null -D planted-gone --wrap true
dcbatch -H -o /dev/null -D planted-gone -a 1-2 --wrap true
rmdir planted-gone
dcctl release 1 2
dcbatch -o planted-none/out --wrap true
printf '#!/planted-none\n' >planted-dir/bad
chmod +x planted-dir/bad
dcrun --detach -i none -n 1 planted-dir/bad planted-argument || dcbatch --wrap false
options='--comment planted-comment --mail-user planted-address -o planted-dir/out'
dcbatch -H $options planted-dir/job planted-argument
dcbatch -H $options planted-dir/job planted-argument
printf '%s\n' 'KEY=planted-table' '0 3 * * * A=planted-value ./fetch planted-word' '0 4 * * * A="a planted" b' | dccron -
dcbatch -H -o /home/shared/run.out --wrap 'dcrun --local --web -n 1 sleep 100'
dcbatch -H -o /home/shared/web.out --wrap 'dcweb | cat'
dcctl release 5
for job in 1 2 3 4 5; do dcctl wait $job || true; done
"#;

/// Prints all listings, and fails if one of them does.
const SEARCH: &str = r#"set -eu
dcqueue -a --json; dcqueue -a -o id,name,reason; dcqueue --cron; dcinfo --json; dcacct -a --json
squeue -t all --json; squeue -t all -o %all; scontrol show job; sacct -a --json; sacct -aP -o ALL; sinfo -R
curl -fsS --noproxy '*' http://127.0.0.1:7709/metrics
dcweb --listen "$HOME/socket" --token-file token >link &
api() { curl -sS --unix-socket socket -H "Authorization: Bearer $(cat token)" "http://localhost/api/v1/$1"; }
until api info 2>/dev/null; do kill -0 $!; done
for route in jobs nodes recurring usage; do api $route; done
for job in 1 2 2_1 3 4 5 6; do
    for route in '' /history /steps /use /events /output; do api "jobs/$job$route"; done
    for command in 'dcctl explain' 'dcrun --report' dclog 'scontrol write batch_script'; do $command $job 2>&1 || true; done
done
kill $!
"#;

#[test]
fn planted_secrets_appear_in_no_listing_page_or_shared_file() {
    let Some(site) = MultiUserSite::start_with_metrics("planted secrets") else { return };
    let links = workspace_root().join("tools/slurm-links");
    let _ = site.host().sh(INSTALL).arg("sh").arg(built_path("dcweb")).arg(links).run().assert_status(0);
    let sh =
        |user, script: &str| site.as_user(user, "sh").arg("-c").arg(script).run().assert_status(0).stdout;
    sh("ann", PLANT);
    let seen = sh("bob", SEARCH);
    let leaks: Vec<&str> = seen.split([' ', ',', '\n']).filter(|word| word.contains("planted")).collect();
    assert!(leaks.is_empty(), "{leaks:?}");
    assert!(seen.contains("exit status 3") && seen.contains("fetch"), "what is public is still shown");
    let seen = sh("ann", SEARCH);
    for secret in ["planted-gone", "planted-none", "planted-dir", "planted-comment", "planted-address"] {
        assert!(seen.contains(secret), "the owner does not see {secret}");
    }

    for (job, file) in [(7, "run.out"), (8, "web.out")] {
        sh("ann", &format!("dcctl release {job}"));
        let shared = site.host().outside_path(format!("/home/shared/{file}"));
        let path = until("the place of the link", || {
            let text = fs::read_to_string(&shared).ok()?;
            Some(text.split_once("the link in ")?.1.split_once('\n')?.0.to_owned())
        });
        assert!(sh("ann", &format!("cat {path}")).contains("#token="));
        assert!(!sh("bob", &format!("cat /home/shared/{file}; ! cat {path}")).contains("token="));
        sh("ann", &format!("dccancel {job}"));
    }
}
