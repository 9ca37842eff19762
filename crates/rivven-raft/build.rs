//! Sets `cfg(openraft_alpha)` if the build script of `rivven-raft-store-impl` has found the alpha of openraft.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(openraft_alpha)");
    if std::env::var("DEP_RIVVEN_RAFT_STORE_IMPL_OPENRAFT_ALPHA").is_ok_and(|found| found == "true") {
        println!("cargo::rustc-cfg=openraft_alpha");
    }
}
