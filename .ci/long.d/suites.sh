# shellcheck shell=bash
# shellcheck disable=SC2154 # .ci/long sets the variables that this file only reads.
# The step `suites`: every check whose verdict depends on the code alone, and that needs no huge peer.
#
# The suites run in lanes, side by side. Each suite is of one kind:
#   busy       Real nodes that need a fair share of the cores. One lane runs these, one after the other.
#   waits      Real nodes that mostly wait for leases, timeouts and quiet periods. Two lanes run these.
#   computes   No verdict depends on time. One lane runs these at the lowest priority, on what the others leave.

declare -A suite_kinds=() suite_profiles=() suite_inputs=()
all_suites=()

# add_suite NAME KIND PROFILES: PROFILES are the builds that the suite needs, with spaces between them.
add_suite() {
    all_suites+=("$1")
    suite_kinds[$1]=$2
    suite_profiles[$1]=$3
}

# Fixed seeds for each scenario of the simulator.
declare -A seed_counts=([short]=6 [trimming]=6 [delivery]=6 [service]=6 [outages]=6 [transactions]=20 [archive]=20 [recovery]=8 [damage]=8
    [links]=6 [leaders]=16 [races]=37)

# Within a kind, the suites start in this order.
list_suites() {
    local listing name tags paths kind profiles
    add_suite lint/format computes ''
    add_suite lint/others computes ''
    add_suite lint/licences computes ''
    add_suite lint/clippy computes ''
    add_suite lint/documentation computes ''
    add_suite scripts computes ''
    for name in demo "${!seed_counts[@]}" corpus determinism unit-tests; do
        add_suite "simulator/$name" computes checked
    done
    add_suite rust/one-build busy dev
    add_suite rust/everyday busy 'dev checked'
    add_suite rust/slow busy 'dev checked'
    add_suite manual/pages busy 'dev checked'
    add_suite deploy/deb busy checked
    add_suite deploy/chart busy checked
    add_suite kills waits checked

    listing=$(tests/run --list --output tsv)
    while IFS=$'\t' read -r name tags paths; do
        suite_inputs[$name]=$paths
        [[ ,$tags, != *,extra,* ]] || continue
        kind=busy
        [[ ,$tags, != *,waits,* ]] || kind=waits
        profiles=checked
        [[ ,$tags, != *,examples,* ]] || profiles='dev checked'
        add_suite "$name" "$kind" "$profiles"
    done <<<"$listing"
}

# select_suites PREFIX: sets selected_suites to the suite of that name, or the suites below it. An empty prefix selects all.
select_suites() {
    local name
    ((${#all_suites[@]})) || list_suites
    selected_suites=()
    for name in "${all_suites[@]}"; do
        if [[ -z $1 || $name == "$1" || $name == "$1"/* ]]; then
            selected_suites+=("$name")
        fi
    done
}

# The static program and its image need a production build, and are left to the step `packages`.
check_package() {
    PROGRAM=$optimized/watertable deploy/package "$1"
    noting_skips deploy/check "$1"
}

# With --examples, dependencies have the same features as for Clippy, and are not checked again.
check_documentation() { RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --locked --lib --bin simulation --examples; }

# The process tests start the optimized program, which is several times faster under load.
cargo_test() { WATERTABLE_E2E_PROGRAM=$optimized/watertable expecting_tests cargo test --locked --no-fail-fast "$@"; }

# The linters and their test install the same tools, so they must not run at the same time.
with_linters() { flock "$results/linters.lock" "$@"; }

test_scripts() {
    noting_skips with_linters .ci/linters/test
    .ci/test-parts
}

# The timeouts are long because the simulator runs at the lowest priority.
run_simulator_suite() {
    local name=$1 short_name=${1#simulator/} simulator=$optimized/simulation
    depends_on "$simulator"
    case $short_name in
    demo) part "$name" "$simulator" demo ;;
    corpus) part "$name" "$simulator" run --corpus --timeout 1800 ;;
    determinism) part "$name" "$simulator" meta --seeds 0..2 --timeout 1800 ;;
    unit-tests)
        depends_on "${product_sources[@]}" simulation
        part "$name" cargo test --locked --profile checked --package simulation --bins
        ;;
    *) part "$name" "$simulator" run --scenario "$short_name" --seeds "0..${seed_counts[$short_name]}" --timeout 1800 ;;
    esac
}

# run_client_suite NAME OPTIONS SUITE...: the part NAME runs suites of tests/run. OPTIONS have spaces between them.
run_client_suite() {
    local name=$1 options suite paths
    read -ra options <<<"$2"
    shift 2
    local files=("$optimized/watertable" "$results/peers" .ci/tools.sh)
    for suite; do
        read -ra paths <<<"${suite_inputs[$suite]}"
        files+=("${paths[@]}")
    done
    # These suites read variables that decide what they test.
    if [[ $name == undo/* || $name == console/* ]]; then
        files+=("$results/variables")
    fi
    if [[ ${suite_profiles[$name]} == *dev* ]]; then
        options+=(--examples "$unoptimized")
        files+=("$unoptimized"/{agent,orders})
    fi
    depends_on "${files[@]}"
    part "$name" noting_skips tests/run --program "$optimized/watertable" "${options[@]}" "$@"
}

run_suite() {
    local name=$1
    case $name in
    lint/format)
        depends_on "${rust_sources[@]}" rustfmt.toml
        part "$name" cargo fmt --all --check
        ;;
    lint/clippy)
        depends_on "${rust_sources[@]}" clippy.toml .ci/rust.sh
        part "$name" run_clippy --workspace
        ;;
    lint/documentation)
        depends_on "${rust_sources[@]}"
        part "$name" check_documentation
        ;;
    lint/others)
        depends_on . "$results/peers"
        part "$name" noting_skips with_linters .ci/lint
        ;;
    lint/licences)
        depends_on "${manifests[@]}" deny.toml .ci/tools.sh
        if has cargo-deny; then
            part "$name" cargo deny --log-level error check licenses bans sources
        else
            skip "$name" 'cargo-deny is missing'
        fi
        ;;
    scripts)
        depends_on .ci "$results/peers"
        part "$name" test_scripts
        ;;
    simulator/*) run_simulator_suite "$name" ;;
    rust/one-build)
        depends_on "${manifests[@]}" .ci/rust.sh
        part "$name" check_one_build
        ;;
    rust/everyday)
        depends_on "$optimized/watertable" "${rust_sources[@]}"
        part "$name" cargo_test -- --skip docs::
        ;;
    rust/slow)
        depends_on "$optimized/watertable" "${product_sources[@]}" tests/e2e
        # The step `crashes` runs the skipped test.
        part "$name" cargo_test --tests -- --ignored --skip nor_with_a_given_seed
        ;;
    manual/pages)
        # A link may lead to any file, so the list of all files is an input.
        git ls-files --cached --others --exclude-standard --deleted >"$results/files"
        depends_on "$optimized/watertable" tests/e2e "${pages[@]}" "$results/files"
        part "$name" cargo_test -- docs::
        ;;
    deploy/deb | deploy/chart)
        local tool=helm
        [[ $name != deploy/deb ]] || tool=dpkg-deb
        depends_on "$optimized/watertable" deploy .ci/tools.sh
        if has "$tool"; then part "$name" check_package "${name#deploy/}"; else skip "$name" "$tool is missing"; fi
        ;;
    kills) run_client_suite "$name" '--kill-every 10' clients/kcl clients/pynamodb/bank ;;
    *) run_client_suite "$name" '' "$name" ;;
    esac
}

# run_lane KIND...: runs the selected suites of these kinds that no other lane has claimed.
run_lane() {
    local kind name
    for kind; do
        for name in "${selected_suites[@]}"; do
            [[ ${suite_kinds[$name]} == "$kind" ]] || continue
            # Of several processes that make the same folder, exactly one succeeds.
            mkdir "$claims/${name//\//.}" 2>/dev/null || continue
            run_suite "$name"
        done
    done
}

install_for_suites() {
    install_languages
    install_peers
}

# run_suites PREFIX
run_suites() {
    local name profile lane
    local optimized=$results/programs/checked unoptimized=$results/programs/dev
    local manifests=(Cargo.toml Cargo.lock src/*/Cargo.toml tests/*/Cargo.toml simulation/Cargo.toml)
    select_suites "$1"

    step 'installing tools' noting_skips install_for_suites
    list_peers >"$results/peers"
    printf '%s\n' "${UNDO_SEEDS:-}" "${ALL_LOOKS:-}" "${CHROMIUM:-}" >"$results/variables"
    step 'lock file' cargo fetch --locked
    for name in "${selected_suites[@]}"; do
        for profile in ${suite_profiles[$name]}; do
            build "$profile"
            step_passed || return 0
        done
    done

    local claims=$results/claims
    mkdir -p "$claims"
    if ((${#selected_suites[@]} == 1)); then
        run_lane busy waits computes
        return
    fi
    start_background computing 19 run_lane computes
    start_background waiting-1 0 run_lane waits
    start_background waiting-2 0 run_lane waits
    run_lane busy waits
    for lane in waiting-1 waiting-2; do
        await_background "$lane"
    done
    # The cores are free now, so this lane helps with what is left.
    run_lane computes
    await_background computing
}
