//! The expected starts and the priorities of pending jobs.

use super::{OneHostCluster, SlurmCommandCluster, WAITS};

#[test]
fn squeue_predicts_starts_and_sprio_explains_priorities() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    site.submit(&format!("-c2 -w n1 -t 10 --wrap '{WAITS}'"), 1);
    site.submit(&format!("-c2 -w n2 -t 30 --wrap '{WAITS}'"), 2);
    site.wait_for_output("squeue -ht R -S i -o %i", "1\n2\n");
    // Job 4 fits before job 3 on n1, and job 5 does not.
    for (id, options) in (3..).zip(["-N2 -c2 -t 40", "-c2 -t 15", "-c2 -t 50 -a 1-3", "-N2 -c2 -t 5", "-H"]) {
        site.submit(&format!("{options} --wrap true"), id);
        site.assert_output(&format!("dcctl update {id} priority={} >/dev/null", (9 - id) * 100_000), "");
    }
    let starts = site.sh("SLURM_TIME_FORMAT=%s squeue -h -S i -o '%i %S %Y'");
    let rows: Vec<Vec<&str>> = starts.lines().map(|line| line.split(' ').collect()).collect();
    let began: u64 = rows[0][1].parse().unwrap();
    let minutes = |row: &Vec<&str>| row[1].parse::<u64>().map(|at| (at + 30 - began) / 60).ok();
    let plan: Vec<_> = rows[2..].iter().map(|row| (row[0], minutes(row), row[2])).collect();
    let wanted = [
        ("3", Some(30), "n[1-2]"),
        ("4", Some(10), "n1"),
        ("5_[1-3]", Some(70), if rows[4][2] == "n2" { "n2" } else { "n1" }),
        ("6", Some(170), "n[1-2]"),
        ("7", None, "(null)"),
    ];
    assert_eq!(plan, wanted, "{starts}");
    site.assert_output("squeue --start -h -o %i | xargs", "4 3 5_[1-3] 6 7\n");
    site.assert_output("scontrol show job 4 | grep -c -e StartTime=2 -e SchedNodeList=n1", "2\n");

    site.assert_output(
        "sprio -h -S -y -o %i,%r,%S | xargs",
        "3,main,600000 4,main,500000 5,main,400000 6,main,300000\n",
    );
    site.assert_output(
        "sprio -hj 4 -o '%Y %S %A %F %J %P %Q' | awk '{ print $1 - $2 - $3 - $4 - $5 - $6 - $7 }'",
        "0\n",
    );
    site.assert_output(
        "sprio -w | cut -c1-47",
        "          JOBID PARTITION   PRIORITY       SITE\n        Weights                               1\n",
    );
    site.assert_output("sprio -j 1,7", "Unable to find jobs matching user/id(s) specified\n");
    site.assert_output("sprio -o %z", "sprio: error: Invalid job format specification: %z\n[1]");
}

#[test]
fn start_times_are_read_and_printed_as_by_the_c_library() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    let zones = ["posix/Europe/Berlin", ":posix/Asia/Kolkata", "CET-1CEST", "AEST-10AEDT", "No/Such"];
    for (id, zone) in (1..).zip(zones) {
        site.assert_output(&format!("TZ={zone} sbatch -Q -b 2035-07-04T12:00 --wrap true"), "");
        let seconds = site.sh(&format!("TZ={zone} date -d 2035-07-04T12:00 +%s"));
        site.assert_output(&format!("SLURM_TIME_FORMAT=%s squeue -h -j {id} -o %S"), &seconds);
        site.assert_output(&format!("TZ={zone} squeue -h -j {id} -o %S"), "2035-07-04T12:00:00\n");
    }
    // A rounding error of a millisecond would show the second before in some of these.
    let repeated = "for i in $(seq 30); do squeue -h -j 1 -o %S; done | uniq";
    site.assert_output(repeated, "2035-07-04T10:00:00\n");
    site.assert_output("TZ=right/Europe/Berlin squeue -h -j 1 -o %S", "2035-07-04T12:00:00\n");
    let printed = "Wed Jul  4 10:00:00 2035, 07/04/35\n";
    site.assert_output("SLURM_TIME_FORMAT='%c, %x' squeue -h -j 1 -o %S", printed);
}
