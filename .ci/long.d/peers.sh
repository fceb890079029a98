# shellcheck shell=bash
# shellcheck disable=SC2154 # .ci/long sets the variables that this file only reads.
# The suites of tests/run that `suites` leaves out, because their peers are huge or take minutes to compile.

# run_extra_suite NAME
run_extra_suite() {
    local paths
    build dev
    step_passed || return 0
    read -ra paths < <(tests/run --list --output tsv | awk -F '\t' -v name="$1" '$1 == name { print $3 }')
    depends_on "$programs/watertable" .ci/tools.sh "${paths[@]}"
    part "$1" noting_skips tests/run --program "$programs/watertable" "$1"
}

run_rust_clients() {
    depends_on "${product_sources[@]}"
    part 'rust-clients: ours alone' cargo check -p watertable --lib --no-default-features --locked
    run_extra_suite clients/rust
}

run_kms() { run_extra_suite kms; }

run_opentofu() {
    step 'opentofu: installing' noting_skips install_from_conda tofu terraform-provider-aws
    if has tofu; then run_extra_suite opentofu; else skip opentofu 'tofu is missing'; fi
}

run_opensearch() {
    step 'opensearch: installing' noting_skips install_from_conda opensearch
    if ! has opensearch; then
        skip opensearch 'opensearch is missing'
        return
    fi
    run_extra_suite sinks/opensearch
    run_extra_suite manual/opensearch
}
