//! Sets the shared library's soname, so that programs link against an interface version and not a file name.

fn main() {
    println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,libdcspool.so.0");
    println!("cargo::rerun-if-changed=build.rs");
}
