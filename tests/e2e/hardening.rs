//! The flags in `.cargo/config.toml` must not cost the program any protection.

#![cfg(all(target_os = "linux", target_arch = "x86_64"))]

use crate::support::program;

#[test]
fn the_program_has_full_relro() {
    let mut readelf = program::command("readelf");
    let output = readelf.args(["--program-headers", "--dynamic", "--wide"]).arg(program::path()).output();
    let headers = String::from_utf8(output.expect("readelf comes with the linker").stdout).unwrap();
    assert!(headers.contains("GNU_RELRO") && headers.contains("BIND_NOW"), "{headers}");
}
