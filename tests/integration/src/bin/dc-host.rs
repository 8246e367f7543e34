//! Helper programs for virtual hosts: the holder, init, a TCP echo server and client, a remote shell server and client,
//! a packet delay line and a proxy that drops replies.

use dc_integration::hosts;

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        ["hold", kit] => hosts::run_holder(kit),
        ["init", kit] => hosts::init(kit),
        ["listen", port] => hosts::echo::run_server(port),
        ["talk", to] => hosts::echo::run_client(to),
        ["serve"] => hosts::remote_shell::serve(),
        ["reach", host, ref command @ ..] => hosts::remote_shell::run_remote(host, command),
        ["delay", device, ms] => hosts::delay::serve(device, ms),
        ["mute", port, target, bytes] => hosts::lossy_proxy::serve(port, target, bytes),
        _ => panic!(
            "dc-host hold KIT | init KIT | listen PORT | talk ADDRESS:PORT | serve | reach HOST COMMAND... | \
             delay DEVICE MS | mute PORT ADDRESS:PORT BYTES"
        ),
    }
}
