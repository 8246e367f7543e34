//! dclog: see dclog(1).

#[path = "../forward.rs"]
mod forward;

fn main() -> std::process::ExitCode {
    forward::exec_dcrun("dclog")
}
