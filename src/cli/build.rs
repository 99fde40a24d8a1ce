//! Sets `cfg(node)`. Cargo cannot enable a feature for one system only.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(node)");
    let is_linux = std::env::var_os("CARGO_CFG_TARGET_OS").is_some_and(|system| system == "linux");
    if cfg!(feature = "node") && is_linux {
        println!("cargo::rustc-cfg=node");
    }
}
