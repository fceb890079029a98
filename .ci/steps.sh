# shellcheck shell=bash
# Steps and their summary, for the three tiers. A step that fails does not stop the others, unless it is required.
#
# Results are kept in files, because steps run in subshells, some of them in the background. Do not call `step` in a
# condition or before `||`: bash would then ignore the failures of commands inside the step.

declare -A background_jobs=()

# The exit code of a command that has tested nothing, because the machine lacks a program that it needs.
skipped_status=77

# start_tier NAME: results and logs go to target/NAME, and the summary is printed however the script ends.
start_tier() {
    tier=$1
    results=$PWD/target/$tier
    skips=$results/skipped
    rm -rf "$results"
    mkdir -p "$results"
    touch "$results/steps" "$skips" "$results/failures"
    # Steps in the background write to a log, and report their verdicts here.
    exec {terminal}>&1
    trap finish_tier EXIT
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 143' TERM
}

# step NAME COMMAND...: sets step_status to the command's exit code, and step_summary to its line in the summary.
step() {
    local name=$1
    shift
    local start=$SECONDS
    local TIMEFORMAT='%0U + %0S'
    local cpu_time_file=$results/cpu.$BASHPID
    printf '\n== %s: %s\n' "$name" "$*"
    set +e
    {
        time (
            set -e
            "$@" 2>&3 3>&- {terminal}>&-
        )
    } 3>&2 2>"$cpu_time_file"
    step_status=$?
    set -e

    local verdict=passed
    ((step_status == 0)) || verdict=FAILED
    ((step_status != skipped_status)) || verdict=skipped
    local seconds=$((SECONDS - start))
    local cpu_seconds=$(($(tail -n 1 "$cpu_time_file")))
    printf '== %s: %s in %d s\n' "$name" "$verdict" "$seconds"
    if [[ -n ${background_log:-} ]]; then
        printf '== %s: %s in %d s (output in %s)\n' "$name" "$verdict" "$seconds" "$background_log" >&"$terminal"
        [[ $verdict != FAILED ]] || tail -n 40 "$background_log" >&"$terminal"
    fi
    printf -v step_summary '%-7s %5d s %5d s of CPU  %s' "$verdict" "$seconds" "$cpu_seconds" "$name"
    echo "$step_summary" >>"$results/steps"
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
    printf '%s, because %s\n' "$1" "$2" >>"$skips"
}

# noting_skips COMMAND...: for scripts that pass although they leave something out, and say so in a line of their output.
noting_skips() {
    local log status=0
    log=$(mktemp "$results/output.XXXXXX")
    "$@" | tee "$log" || status=$?
    sed -nE -e "s|^NOT TESTED: |$1: |p" -e "s|^([^ ]+) +skipped: |$1: \1, because |p" \
        -e 's|^NOT INSTALLED: |installing |p' "$log" >>"$skips"
    ((status == 0)) || grep -E '^failed: |^expected that |^[^ ]+ +failed |^ +(FAILED |ERROR |E  |it had not ended|[A-Za-z.]*Error\b|[A-Za-z.]+: Timeout )' "$log" >>"$results/failures" || true
    return "$status"
}

# expecting_tests COMMAND...: for Rust tests that a filter selects. They pass also if the filter matches nothing.
expecting_tests() {
    local log
    log=$(mktemp "$results/output.XXXXXX")
    "$@" | tee "$log"
    if ! grep -qE 'test result: ok\. [1-9]' "$log"; then
        echo 'No test matches the filter.'
        return 1
    fi
}

# start_background NAME NICENESS COMMAND...: runs the command's steps beside the following ones.
start_background() {
    local name=$1 niceness=$2
    shift 2
    printf '\n== %s: started in the background\n' "$name"
    set -m # A process group of its own, so that all of it can be stopped.
    (
        set +m
        renice -n "$niceness" -p "$BASHPID" >/dev/null
        background_log=target/$tier/$name.log
        "$@"
    ) &>"$results/$name.log" &
    background_jobs[$name]=$!
    set +m
}

# await_background NAME: waits for the job, and shows its output.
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
