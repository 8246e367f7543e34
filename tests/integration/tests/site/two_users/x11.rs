//! `--x11` of srun and salloc, with a real X server and real clients.

use super::two_nodes::{join_two_nodes, start_dcd};
use dc_integration::until;
use std::path::Path;

const COOKIE: &str = "00112233445566778899aabbccddeeff";
/// An X server without files in /tmp. It has an abstract socket, and a port as the displays of ssh have.
const SERVER: &str = "xauth -q add :10 . $0 2>&- && exec Xvfb :10 -displayfd 1 -auth .Xauthority -nolock -noreset \
                      -nolisten unix -listen tcp -extension GLX -screen 0 321x123x8";
/// Prints the node's name and the screen's size, or what the task has of a display.
const LOOK: &str =
    "echo $SLURMD_NODENAME $(xdpyinfo 2>&- | grep -om1 321x123 || echo none$DISPLAY$XAUTHORITY)";
/// While one client stays connected, others write and read more than a channel's window.
const SEVERAL: &str = r#"set -e
xprop -root -f MARK 8s -set MARK first
{ xprop -root -spy MARK & echo $! >spy; } | { read -r line; echo $line
    for n in 1 2 3 4 5 6; do xprop -root -f BIG$n 8s -set BIG$n $(printf %0100000d $n); done
    xprop -root -notype BIG1 BIG2 BIG3 BIG4 BIG5 BIG6 | wc -c
    xprop -root -f MARK 8s -set MARK second; read -r line; echo $line
    kill $(cat spy); }"#;

#[test]
fn x_clients_on_nodes_reach_the_display_of_srun() {
    if !["Xvfb", "xauth", "xdpyinfo"].iter().all(|name| Path::new("/usr/bin").join(name).exists()) {
        return dc_test_support::skip!("Xvfb, xauth or xdpyinfo is not installed (xvfb, xauth, x11-utils)");
    }
    let Some(site) = join_two_nodes("X11 forwarding") else { return };
    let (_first, second) = (start_dcd(&site, 0), start_dcd(&site, 1));
    let server = site.as_user("ann", "sh").arg("-c").arg(SERVER).arg(COOKIE).start();
    server.wait_for_stdout("10");
    site.wait_for_nodes(2);
    let command = |line: &str, script: &str| site.as_user("ann", "env").args(line).args("sh -c").arg(script);
    let look = |line: &str| {
        let out = command(line, LOOK).run().assert_status(0).stdout;
        let mut lines: Vec<_> = out.lines().collect();
        lines.sort_unstable();
        lines.join(", ")
    };
    assert_eq!(look("DISPLAY=:10 srun --x11 -N 2"), "n1 321x123, n2 321x123");
    assert_eq!(look("DISPLAY=localhost:10.0 salloc --x11=last -N 2 srun"), "n1 none, n2 321x123");
    assert_eq!(look("DISPLAY=:10 salloc -N 2 srun --x11=first"), "n1 321x123, n2 none");

    for (line, status, message) in [
        ("srun --x11", 1, "srun: error: --x11: DISPLAY is not set"),
        ("salloc --x11", 1, "salloc: error: --x11: DISPLAY is not set"),
        ("DISPLAY=localhost:11 srun --x11", 1, "cannot connect to display localhost:11"),
        ("DISPLAY=:10 srun --x11=some", 255, "wanted all, batch, first or last"),
    ] {
        let said = command(line, "true").run().assert_status(status).stderr;
        assert!(said.contains(message) && said.lines().count() == 1, "{line}: {said}");
    }

    let script = format!(
        "echo $DISPLAY $XAUTHORITY $(stat -c %a $XAUTHORITY) $(xauth list) listed
         until [ -e go ]; do sleep 0.05; done; {SEVERAL}"
    );
    let step = command("DISPLAY=:10 srun --x11 -w n2", &script).start();
    let listed = step.wait_for_stdout("listed");
    let [display, authority, mode] = listed.split(' ').take(3).collect::<Vec<_>>()[..] else {
        panic!("{listed}")
    };
    assert!(mode == "600" && listed.contains("MIT-MAGIC-COOKIE-1") && !listed.contains(COOKIE), "{listed}");
    // Neither another user of the node nor the display's own cookie gets through.
    for cookie in [":".to_owned(), format!("xauth -q add {display} . {COOKIE}")] {
        let line = format!("{cookie}; xdpyinfo -display {display}");
        let said = site.as_user_on(1, "bob", "sh").arg("-c").arg(line).run().assert_status(1).stderr;
        assert!(said.contains("needs the cookie"), "{said}");
    }
    second.kill();
    let _second = start_dcd(&site, 1);
    std::fs::write(site.net.host(1).outside_path("/home/ann/go"), "").unwrap();
    let out = step.finish().assert_status(0).stdout;
    assert!(out.ends_with("MARK(STRING) = \"first\"\n600060\nMARK(STRING) = \"second\"\n"), "{out}");
    until("the authority file's removal", || {
        (!site.net.host(1).outside_path(authority).exists()).then_some(())
    });
}
