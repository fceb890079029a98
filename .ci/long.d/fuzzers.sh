# shellcheck shell=bash
# shellcheck disable=SC2154 # .ci/long sets the variables that this file only reads.
# The steps that fuzz a node's endpoint and the parsers.

cargo_fuzz_version=0.13.2

fuzz_endpoint() {
    local log=$results/node.log address=''
    install_python_packages "$tools/botocore" tests/conformance/requirements.txt
    unset "${!WATERTABLE_@}"
    touch "$log"
    # Without keys, requests with an Origin header are refused, which the fuzzer does not expect.
    "$programs/watertable" serve --listen 127.0.0.1:0 --data "$results/node" --cors '*' &>"$log" &
    node=$!
    trap 'kill "$node" && wait "$node" || true; rm -rf "$results/node"' EXIT
    local deadline=$((SECONDS + 60))
    until [[ -n $address ]]; do
        if ! kill -0 "$node" || ((SECONDS > deadline)); then
            cat "$log"
            return 1
        fi
        sleep 0.1
        address=$(sed -nE '/127\.0\.0\.1:[1-9]/ { s/.*(127\.0\.0\.1:[1-9][0-9]*).*/\1/p; q }' "$log")
    done
    "$programs/watertable" cluster status --wait=1m --endpoint "$address" >/dev/null
    "$tools/botocore/bin/python" -B tests/fuzz/endpoint/run.py --endpoint "http://$address" --pid "$node" --log "$log" \
        --seed "$first_seed" --seconds "$FUZZ_SECONDS" --findings target/fuzz/findings
}

run_fuzz_endpoint() {
    build release
    step_passed || return 0
    depends_on "$programs/watertable" tests/fuzz/endpoint tests/conformance/requirements.txt
    choose_seed
    part "fuzz-endpoint: seed $first_seed, $FUZZ_SECONDS s" fuzz_endpoint
}

# cargo-fuzz writes a lock file, new inputs and crashes into its folder, so it gets a copy. The copy is as deep in the
# repository as the original, for the path in its manifest, and its corpus grows from run to run.
prepare_parsers() {
    cargo install --locked --root "$tools/cargo-fuzz" cargo-fuzz --version "$cargo_fuzz_version"
    mkdir -p target/fuzz/parsers
    cp -r tests/fuzz/parsers/. Cargo.lock target/fuzz/parsers
}

# Sanitizers need a nightly compiler, and have little to find in safe Rust.
fuzz_parser() {
    PATH=$tools/cargo-fuzz/bin:$PATH cargo fuzz run --fuzz-dir target/fuzz/parsers --sanitizer none "$1" -- \
        -seed="$first_seed" -max_total_time="$FUZZ_SECONDS"
}

run_fuzz_parsers() {
    local corpus
    step 'fuzz-parsers: preparing' prepare_parsers
    if ! step_passed; then
        skip fuzz-parsers 'cargo-fuzz could not be set up'
        return
    fi
    depends_on "${product_sources[@]}" tests/fuzz/parsers tests/e2e/corpus
    choose_seed
    for corpus in tests/fuzz/parsers/corpus/*; do
        part "fuzz-parsers: ${corpus##*/}, seed $first_seed, $FUZZ_SECONDS s" fuzz_parser "${corpus##*/}"
    done
}
