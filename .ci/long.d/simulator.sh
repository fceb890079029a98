# shellcheck shell=bash
# shellcheck disable=SC2153,SC2154 # .ci/long sets the variables that this file only reads.
# The steps that run the simulator, or seeded tests of single packages.

run_seeds() {
    local scenario count seeds coverage_seeds
    build simulation
    step_passed || return 0
    depends_on "$programs/simulation"
    choose_seed
    for scenario in short trimming delivery service outages links transactions archive recovery damage leaders races retention; do
        # With fewer seeds than coverage_seeds, a rare situation may be missing by chance.
        count=$SEEDS coverage_seeds=100
        [[ $scenario != retention ]] || count=$RETENTION_SEEDS coverage_seeds=30
        seeds=$first_seed..$((first_seed + count))
        part "seeds: $scenario $seeds" "$programs/simulation" run --scenario "$scenario" --seeds "$seeds" \
            --judge-coverage "$coverage_seeds" --timeout 1800 --journal "$kept/journal"
        ((count >= coverage_seeds)) || skip "coverage of $scenario" "it takes $coverage_seeds seeds, and $count ran"
    done
}

run_scale() {
    build simulation
    step_passed || return 0
    depends_on "$programs/simulation"
    part scale "$programs/simulation" scale
}

run_instructions() {
    has valgrind || install_from_debian valgrind
    if ! has valgrind; then
        skip instructions 'valgrind is missing'
        return
    fi
    build simulation
    step_passed || return 0
    depends_on "$programs/simulation" simulation/costs.json
    part instructions "$programs/simulation" costs
}

# The simulator builds a copy of the sources with the mutants in it, and runs unit tests there.
run_mutants() {
    build simulation
    step_passed || return 0
    depends_on "${product_sources[@]}" simulation tests/testing
    part "mutants: within $MUTANT_SEEDS seeds" \
        "$programs/simulation" mutants --seeds "0..$MUTANT_SEEDS" --timeout 1800 --journal "$kept/journal"
}

# build_unit_tests PACKAGE: copies the package's optimized test program to $results/programs/PACKAGE.
build_unit_tests() {
    local program
    program=$(cargo test --locked --profile simulation --package "$1" --lib --no-run --message-format json-render-diagnostics |
        grep -oP '"executable":"\K[^"]+')
    mkdir -p "$results/programs"
    cp "$program" "$results/programs/$1"
}

run_follower() {
    local program=$results/programs/watertable-follow
    step 'follower: build' build_unit_tests watertable-follow
    step_passed || return 0
    depends_on "$program"
    choose_seed
    local seeds=$first_seed..$((first_seed + 50 * SEEDS))
    part "follower: seeds $seeds" expecting_tests \
        env FOLLOW_SEEDS="$seeds" "$program" --exact tests::seeded::what_a_status_or_a_promotion_says_is_true
}

run_crashes() {
    local program=$results/programs/watertable-log seed
    step 'crashes: build' build_unit_tests watertable-log
    step_passed || return 0
    depends_on "$program"
    choose_seed
    for ((seed = first_seed; seed < first_seed + CRASH_SEEDS; seed++)); do
        part "crashes: seed $seed" expecting_tests \
            env CRASH_SEED="$seed" "$program" --ignored --exact crash_test::nor_with_a_given_seed
    done
}
