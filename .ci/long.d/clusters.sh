# shellcheck shell=bash
# shellcheck disable=SC2154 # .ci/long sets the variables that this file only reads.
# The steps that run real clusters under load, or on a slow machine.

# A verdict that depends on the machine's speed shows here. The arguments select tests.
test_beside_busy_process() {
    local core
    core=$(taskset --cpu-list --pid "$BASHPID" | grep -oE '[0-9]+$')
    taskset --cpu-list "$core" sh -c 'while :; do :; done' &
    busy=$!
    trap 'kill "$busy"' EXIT
    taskset --cpu-list "$core" cargo test --locked --no-fail-fast -- "$@"
}

run_slow_machine() {
    local run
    if ! has taskset; then
        skip slow-machine 'taskset is missing'
        return
    fi
    build dev
    step_passed || return 0
    for run in 1 2 3; do
        depends_on "${rust_sources[@]}"
        part "slow-machine: run $run of 3" test_beside_busy_process --skip docs::
        depends_on "$programs/watertable" tests/e2e "${pages[@]}"
        part "slow-machine: the manual, run $run of 3" expecting_tests test_beside_busy_process docs::
    done
}

run_upgrade() {
    local release
    build dev
    step_passed || return 0
    depends_on "$programs/watertable" tests/upgrade tests/harness
    for release in $UPGRADE_FROM; do
        part "upgrade from $release" tests/upgrade/rolling "$release" --program "$programs/watertable"
    done
    # `follow` is new in 0.3.
    for release in 0.3 0.4 0.5; do
        part "upgrade of a copy from $release" tests/upgrade/copies "$release" --program "$programs/watertable"
    done
    run_extra_suite sinks/upgrade
}

run_growth() {
    build release
    step_passed || return 0
    depends_on "$programs/watertable" tests/growth tests/harness
    part growth tests/growth/run --program "$programs/watertable"
}

run_catch_up() {
    build release
    step_passed || return 0
    depends_on "$programs/watertable" tests/catch-up tests/harness
    part catch-up tests/catch-up/run --program "$programs/watertable"
}

run_outages() {
    if ! has nft || ! has ip; then install_from_debian nftables iproute2; fi
    if ! has nft || ! has ip; then
        skip outages 'nft or ip is missing'
        return
    fi
    if ! unshare --net --map-root-user true; then
        skip outages 'this machine gives no network namespace'
        return
    fi
    build release
    step_passed || return 0
    depends_on "$programs/watertable" tests/outages tests/harness
    part outages tests/outages/run --program "$programs/watertable"
}

run_soak() {
    has_postgres || install_from_debian postgresql
    build release
    step_passed || return 0
    depends_on "$programs/watertable" tests/soak tests/harness tests/sinks/requirements.txt
    part soak tests/soak/run "$programs/watertable"
}
