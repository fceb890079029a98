# shellcheck shell=bash
# Steps and their summary, for .ci/run and .ci/long. A step that fails does not stop the others, unless it is required.
#
# Results are kept in files, because steps run in subshells, some of them in the background. Do not call `step` in a
# condition or before `||`: bash would then ignore the failures of commands inside the step.

declare -A background_jobs=()

# start_tier NAME: results and logs go to target/NAME, and the summary is printed however the script ends.
start_tier() {
    tier=$1
    results=$PWD/target/$tier
    rm -rf "$results"
    mkdir -p "$results"
    touch "$results/steps" "$results/skipped" "$results/failures"
    trap finish_tier EXIT
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 143' TERM
}

# step NAME COMMAND...
step() {
    local name=$1 start=$SECONDS TIMEFORMAT='%0U + %0S' used=$results/cpu.$BASHPID
    shift
    printf '\n== %s: %s\n' "$name" "$*"
    set +e
    {
        time (
            set -e
            "$@" 2>&3 3>&-
        )
    } 3>&2 2>"$used"
    step_status=$?
    set -e
    local verdict=passed seconds=$((SECONDS - start))
    ((step_status == 0)) || verdict=FAILED
    printf '== %s: %s in %d s\n' "$name" "$verdict" "$seconds"
    printf '%-6s %5d s %5d s of CPU  %s\n' "$verdict" "$seconds" $(($(tail -n 1 "$used"))) \
        "$name${in_background:+ (in the background)}" >>"$results/steps"
}

step_passed() { ((step_status == 0)); }

# required_step NAME COMMAND...: the steps after it make no sense if it fails.
required_step() {
    step "$@"
    step_passed || exit 1
}

# skip WHAT REASON
skip() {
    printf '\n== %s: skipped, because %s\n' "$1" "$2"
    printf '%s, because %s\n' "$1" "$2" >>"$results/skipped"
}

# noting_skips COMMAND...: for scripts that pass although they leave something out, and say so in a line of their output.
noting_skips() {
    local log status=0
    log=$(mktemp "$results/output.XXXXXX")
    "$@" | tee "$log" || status=$?
    sed -nE -e "s|^NOT TESTED: |$1: |p" -e "s|^([^ ]+) +skipped: |$1: \1, because |p" \
        -e 's|^NOT INSTALLED: |installing |p' "$log" >>"$results/skipped"
    ((status == 0)) || grep -E '^failed: |^expected that |^[^ ]+ +failed |^ +(FAILED |ERROR |E  |it had not ended|[A-Za-z.]*Error\b|[A-Za-z.]+: Timeout )' "$log" >>"$results/failures" || true
    return "$status"
}

# start_background FUNCTION NICENESS: runs the function's steps beside the following ones.
start_background() {
    printf '\n== %s: started in the background, with its output in %s\n' "$1" "target/$tier/$1.log"
    set -m # A process group of its own, so that all of it can be stopped.
    (
        set +m
        renice -n "$2" -p "$BASHPID" >/dev/null
        in_background=1
        "$1"
    ) &>"$results/$1.log" &
    background_jobs[$1]=$!
    set +m
}

# await_background FUNCTION: waits for it, and shows its output.
await_background() {
    local status=0
    printf '\n== %s: waiting for it\n' "$1"
    wait "${background_jobs[$1]}" || status=$?
    unset "background_jobs[$1]"
    cat "$results/$1.log"
    return "$status"
}

finish_tier() {
    local status=$? job passed failed skipped
    for job in "${background_jobs[@]}"; do
        kill -- "-$job" 2>/dev/null || true
    done
    ((status == 0)) || echo "all steps that are not listed above, because the run ended early" >>"$results/skipped"
    passed=$(grep -c '^passed' "$results/steps" || true)
    failed=$(grep -c '^FAILED' "$results/steps" || true)
    skipped=$(wc -l <"$results/skipped")

    printf '\n== summary, after %d min %d s\n' $((SECONDS / 60)) $((SECONDS % 60))
    cat "$results/steps"
    head -n 12 "$results/failures" | cut -c -300
    printf '\n%s: %d passed, %d failed, %d skipped\n' "$tier" "$passed" "$failed" "$skipped"
    if ((skipped)); then
        sed 's/^/Skipped: /' "$results/skipped"
    else
        echo 'Skipped: nothing'
    fi
    ((status != 0 || failed == 0)) || status=1
    exit "$status"
}
