# shellcheck shell=bash
# Lets .ci/long go on where it stopped. A part is a step (see steps.sh) whose verdict is kept, and counts for as long as the
# code and the compiler stay the same.

progress=$PWD/target/long-progress

# The compiler, and git's name for the working tree with the files that are not committed yet.
code_id() (
    folder=$(mktemp -d) || exit
    trap 'rm -rf "$folder"' EXIT
    export GIT_INDEX_FILE=$folder/index
    git add --all && git write-tree && rustc --version
)

# Takes the lock, and forgets what was found on other code.
open_progress() {
    if ! code=$(code_id); then
        echo 'git cannot say which code this is, so no verdict could be kept' >&2
        exit 2
    fi
    mkdir -p "$progress"
    exec {lock}>"$progress.lock"
    if ! flock --nonblock "$lock"; then
        echo 'another .ci/long is at work here' >&2
        exit 2
    fi
    [[ -f $progress/code && $(<"$progress/code") == "$code" ]] && return
    [[ ! -f $progress/code ]] || echo 'The code or the compiler has changed, so everything runs again.'
    rm -rf "${progress:?}"/*
    echo "$code" >"$progress/code"
}

# start_parts NAME: the following parts keep their verdicts, and any journals, in the folder $kept.
start_parts() {
    kept=$progress/$1
    mkdir -p "$kept"
}

# part NAME COMMAND...: NAME must hold every setting that the verdict depends on.
# shellcheck disable=SC2034,SC2154 # step_status and results belong to steps.sh
part() {
    local file skipped
    file=$kept/$(git hash-object --stdin <<<"$1")
    if [[ -s $file.verdict ]]; then
        printf '\n== %s: has run earlier; --again repeats its step\n' "$1"
        sed 's/$/ (earlier)/' "$file.verdict" >>"$results/steps"
        cat "$file.skipped" >>"$results/skipped"
        step_status=1
        [[ $(<"$file.verdict") != passed* ]] || step_status=0
        return
    fi
    require_same_code
    [[ ! -f $file.begun ]] || printf '\n== %s: was stopped before; without a journal, it begins anew\n' "$1"
    touch "$file.begun"
    skipped=$(wc -l <"$results/skipped")
    step "$@" {lock}>&-
    require_same_code
    # What a signal has ended has found nothing, and runs again next time.
    ((step_status != 128 + 9 && step_status != 128 + 15)) || return 0
    tail -n "+$((skipped + 1))" "$results/skipped" >"$file.skipped"
    tail -n 1 "$results/steps" >"$file.verdict"
}

require_same_code() {
    [[ $(code_id) != "$code" ]] || return 0
    echo 'The code has changed during the run, so it ends here. To go on working meanwhile, run it in a clone.' >&2
    exit 2
}
