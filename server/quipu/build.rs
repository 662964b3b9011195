//! Passes the level of optimization to the program, which reports a build without any.

fn main() {
    let level = std::env::var("OPT_LEVEL").expect("cargo sets it for every build script");
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
