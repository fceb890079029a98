# shellcheck shell=bash
# shellcheck disable=SC2154 # .ci/long sets the variables that this file only reads.
# The steps that build the sources in other ways, or check the dependencies.

# conda-forge's Rust may be older than the one that Cargo.toml requires.
apple_rust_version=1.96.0

# Cargo unpacks a version of a package only once for each target folder, so other code needs another folder.
build_crates() {
    local folder=target/crates/$inputs_id
    [[ -d $folder ]] || rm -rf target/crates
    # postgres-load includes a file of another package, so it does not build from an archive of its own.
    CARGO_PROFILE_DEV_DEBUG=false cargo package --workspace --exclude postgres-load --locked --allow-dirty --target-dir "$folder"
}

run_crates() {
    depends_on "${rust_sources[@]}"
    part crates build_crates
}

# A compiler only reads the standard library that it has built itself, so both come from conda-forge.
check_for_apple() {
    local target=aarch64-apple-darwin prefix=$tools/rust-$apple_rust_version library overrides=()
    [[ -d $prefix/lib/rustlib/$target ]] || micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge \
        --no-deps "rust=$apple_rust_version" "rust-std-"{"$(rustc --print host-tuple)","$target"}"=$apple_rust_version"
    # The build scripts that compile C would need Apple's SDK. Cargo skips one if it is told what that would link.
    for library in $(cargo metadata --locked --format-version 1 --filter-platform "$target" | grep -oP '"links":"\K[^"]+'); do
        overrides+=(--config "target.$target.$library.rustc-link-lib=[]")
    done
    PATH=$prefix/bin:$PATH cargo check --locked --ignore-rust-version --tests \
        --target "$target" --target-dir target/apple "${overrides[@]}"
}

run_apple() {
    depends_on "${rust_sources[@]}"
    if has micromamba; then part apple check_for_apple; else skip apple 'micromamba is missing'; fi
}

# One part does both, because the suites put other packages into target/dist.
build_and_check_packages() {
    local package status=0
    env -u PROGRAM deploy/package "$@"
    for package; do
        if [[ $package == image ]] && ((EUID != 0)); then
            skip 'packages: image' 'running it takes root'
        else
            deploy/check "$package" || status=1
        fi
    done
    return "$status"
}

run_packages() {
    local built=(binary image)
    local -x LLVM_PROFDATA=${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}
    install_from_conda helm
    if [[ ! -x $LLVM_PROFDATA ]]; then
        install_from_conda llvm-profdata
        LLVM_PROFDATA=$(command -v llvm-profdata || true)
    fi
    if has dpkg-deb; then built+=(deb); else skip 'packages: deb' 'dpkg-deb is missing'; fi
    if has helm; then built+=(chart); else skip 'packages: chart' 'helm is missing'; fi
    depends_on "${product_sources[@]}" deploy .ci/tools.sh
    # The name holds all that decides what is built and checked.
    local name="packages: ${built[*]}"
    [[ ! -x $LLVM_PROFDATA ]] || name+=', with a profile'
    ((EUID != 0)) || name+=', as root'
    part "$name" build_and_check_packages "${built[@]}"
    [[ -x $LLVM_PROFDATA ]] ||
        skip 'packages: profile-guided optimization' 'llvm-profdata is missing (rustup component add llvm-tools)'
}

# The verdict depends on the day, so it is not kept.
run_vulnerabilities() {
    install_from_conda cargo-deny
    if ! has cargo-deny; then
        skip vulnerabilities 'cargo-deny is missing'
    elif ! timeout 300 cargo deny fetch db; then
        skip vulnerabilities 'their database cannot be fetched'
    else
        step vulnerabilities cargo deny --log-level error check --disable-fetch advisories
    fi
}

# No figure is judged, so the benchmarks share the build of the simulator.
run_benchmarks() {
    local file name arguments
    depends_on "${product_sources[@]}" tests/bench/*.rs tests/bench/Cargo.toml
    for file in tests/bench/*.rs; do
        name=$(basename "$file" .rs)
        arguments=(--test) # Criterion's flag for a single iteration.
        [[ $name != log_append ]] || arguments=(target 1) # A folder, and seconds.
        part "benchmarks: $name" cargo bench --locked --profile simulation -p benchmarks -p watertable-features \
            --bench "$name" -- "${arguments[@]}"
    done
}
