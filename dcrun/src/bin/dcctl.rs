//! dcctl: see dcctl(8).

#[path = "../forward.rs"]
mod forward;

fn main() -> std::process::ExitCode {
    forward::exec_dcrun("dcctl")
}
