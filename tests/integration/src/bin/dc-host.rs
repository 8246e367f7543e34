//! The programs of the tests' hosts: the holder, process 1, two that talk over TCP, two
//! that run commands in another host, and two that disturb traffic.

use dc_integration::hosts;

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        ["hold", kit] => hosts::hold(kit),
        ["init", kit] => hosts::init(kit),
        ["listen", port] => hosts::talk::listen(port),
        ["talk", to] => hosts::talk::talk(to),
        ["serve"] => hosts::reach::serve(),
        ["reach", host, ref command @ ..] => hosts::reach::reach(host, command),
        ["delay", device, ms] => hosts::delay::serve(device, ms),
        ["mute", port, target, bytes] => hosts::mute::serve(port, target, bytes),
        _ => panic!(
            "dc-host hold KIT | init KIT | listen PORT | talk ADDRESS:PORT | serve | reach HOST COMMAND... | \
             delay DEVICE MS | mute PORT ADDRESS:PORT BYTES"
        ),
    }
}
