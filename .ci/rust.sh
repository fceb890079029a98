# shellcheck shell=bash
# The checks of Rust code that several tiers share. Each has one command line, because other flags would start another build.

# run_clippy SELECTION...: for example --workspace, or --package NAME.
run_clippy() { cargo clippy "$@" --all-targets --locked -- -D warnings; }

# The README's commands and the tests of single packages must find everything built after `cargo test`.
# If this fails, see tests/features/Cargo.toml.
check_one_build() {
    local manifest status=0
    compiles_nothing run -- --version || status=1
    for manifest in src/*/Cargo.toml simulation/Cargo.toml; do
        compiles_nothing test --manifest-path "$manifest" --no-run || status=1
    done
    return "$status"
}

compiles_nothing() {
    local output
    if ! output=$(cargo --locked --color never "$@" 2>&1) || [[ $output == *Compiling* ]]; then
        printf '%s\nexpected that "cargo %s" compiles nothing\n' "$output" "$*"
        return 1
    fi
}
