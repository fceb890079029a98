# shellcheck shell=bash
# shellcheck disable=SC2154 # .ci/long sets the variables that this file only reads.
# Builds the programs that the steps run: each profile once, and only if a chosen step needs it.
#
#   dev          the build of `cargo run` and `cargo test`
#   checked      optimized, with every check of `dev`: the nodes and the simulator of the suites
#   simulation   the same without overflow checks and without openraft's validation, which is faster for many seeds
#   release      the build of `cargo install`, for steps that need the speed or the memory of a real node

# What the product is compiled from.
product_sources=(Cargo.toml Cargo.lock src proto/peer proto/watertable)

# What `cargo test` compiles or reads. The rules of tests/tidy cover the simulator's sources, too.
rust_sources=("${product_sources[@]}" simulation docs/examples/*.rs tests/grpc/agents/*.rs tests/bench/*.rs tests/features
    tests/testing tests/fuzz/parsers/corpus deploy/{alerts.yaml,grafana.json,watertable.toml})
for file in tests/*/main.rs; do
    rust_sources+=("$(dirname "$file")")
done

declare -A build_statuses=()

# The programs are copied, because a later build in this checkout may put others in their place.
build_programs() {
    local folder=$results/programs/$1
    mkdir -p "$folder"
    case $1 in
    dev)
        cargo test --locked --no-run
        cp target/debug/watertable target/debug/examples/{agent,orders} "$folder"
        ;;
    checked)
        # This selection has the features of tests/features, so the tests of single packages share the build.
        cargo build --locked --profile checked --workspace --exclude benchmarks --exclude postgres-load --bins
        cp target/checked/{watertable,simulation} "$folder"
        ;;
    simulation)
        cargo build --locked --profile simulation --workspace --exclude benchmarks --exclude postgres-load --bin simulation
        cp target/simulation/simulation "$folder"
        ;;
    release)
        cargo build --locked --release --package watertable --bin watertable
        cp target/release/watertable "$folder"
        ;;
    esac
}

# build PROFILE: afterwards, `step_passed` says whether the programs are in the folder $programs.
# shellcheck disable=SC2034 # The steps read programs.
build() {
    programs=$results/programs/$1
    if [[ -z ${build_statuses[$1]:-} ]]; then
        step "building the profile $1" build_programs "$1"
        build_statuses[$1]=$step_status
    fi
    step_status=${build_statuses[$1]}
    step_passed || skip "$current_step" "the profile $1 does not build"
}
