//! Lets dependencies that look up C functions at run time find the simulator's (see `entropy`).

#[expect(clippy::disallowed_methods, reason = "Cargo tells a build script the target in variables")]
fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux") {
        println!("cargo:rustc-link-arg-bins=-rdynamic");
    }
}
