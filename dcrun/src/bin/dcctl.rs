//! dcctl: see dcctl(8).

#[path = "../forward.rs"]
mod forward;

fn main() -> std::process::ExitCode {
    forward::to_dcrun("dcctl")
}
