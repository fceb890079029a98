# shellcheck shell=bash
# Lets .ci/long keep its results. A part is a step (see steps.sh) with a list of inputs: the programs that it runs, and its
# own test files. Its verdict counts until an input or the compiler changes. .ci/test-parts tests this file.

progress=$PWD/target/long-progress

# Takes the lock on the kept verdicts.
open_progress() {
    if ! git rev-parse --git-dir >/dev/null; then
        echo 'git cannot list the files here, so no verdict could be kept' >&2
        exit 2
    fi
    mkdir -p "$progress"
    exec {lock}>"$progress.lock"
    if ! flock --nonblock "$lock"; then
        echo 'another .ci/long is at work here' >&2
        exit 2
    fi
}

# list_files PATH: a file stands for itself. A folder stands for its files that git does not ignore, committed or not.
# Pages and their pictures are left out of a folder, so a page is an input only of the parts that name it.
list_files() {
    if [[ -f $1 ]]; then
        printf '%s\0' "$1"
        return
    fi
    # git's own exclusions (':!PATTERN') can drop files that they do not match, so grep filters the list.
    if ! git ls-files -z --cached --others --exclude-standard -- "$1" | grep --null-data -vE '\.md$|^docs/images/' || [[ ! -d $1 ]]; then
        # Otherwise a part whose files have moved would keep its verdict for ever.
        echo "a part depends on $1, but there are no such files" >&2
        return 1
    fi
}

# fingerprint PATH...: a hash of the compiler's version, and of the files' names and contents.
fingerprint() {
    local path file
    {
        rustc --version
        for path; do list_files "$path" || exit; done | sort --zero-terminated --unique |
            while IFS= read -r -d '' file; do
                # git still lists a file that was deleted but not committed.
                [[ ! -f $file ]] || printf '%s\0' "${file#"$PWD"/}"
            done | xargs --null --no-run-if-empty sha256sum
    } | git hash-object --stdin
}

# start_parts NAME: the following parts keep their verdicts, and any journals, in the folder $kept.
start_parts() {
    kept=$progress/$1
    mkdir -p "$kept"
    unset inputs
}

# depends_on PATH...: names the inputs of the following parts. The script that calls this is an input, too.
depends_on() {
    inputs=("${BASH_SOURCE[1]}" "$@")
    inputs_id=$(fingerprint "${inputs[@]}")
}

# Sets first_seed to FIRST_SEED, or else to a random number that stays the same for as long as the inputs do.
# shellcheck disable=SC2034 # The steps read first_seed.
choose_seed() {
    local file=$kept/seed-$inputs_id
    [[ -s $file ]] || echo $((RANDOM * 32768 + RANDOM + 1)) >"$file"
    first_seed=${FIRST_SEED:-$(<"$file")}
}

file_of_part() { echo "$kept/$(git hash-object --stdin <<<"$1")"; }

# forget_parts NAME...
forget_parts() {
    local name
    for name; do
        rm -f "$(file_of_part "$name").verdict"
    done
}

# part NAME COMMAND...: NAME must hold every setting that the verdict depends on.
# shellcheck disable=SC2034,SC2154 # step_status, step_summary, skips and results belong to steps.sh
part() {
    local name=$1
    : "${inputs:?depends_on must come before the part $name}"
    local file
    file=$(file_of_part "$name")

    if [[ -s $file.verdict && $(<"$file.inputs") == "$inputs_id" ]]; then
        printf '\n== %s: has run earlier with the same inputs; --again repeats it\n' "$name"
        sed 's/$/ (earlier)/' "$file.verdict" >>"$results/steps"
        cat "$file.skipped" >>"$results/skipped"
        step_status=1
        [[ $(<"$file.verdict") != passed* ]] || step_status=0
        return
    fi

    rm -f "$file.verdict"
    # Parts may run side by side, so each notes its skips in a file of its own.
    local skips=$file.skipped
    : >"$skips"
    step "$@" {lock}>&-
    cat "$skips" >>"$results/skipped"

    # A part that was skipped, or that a signal has ended, has found nothing. It runs again next time.
    ((step_status != skipped_status && step_status != 128 + 9 && step_status != 128 + 15)) || return 0
    if [[ $(fingerprint "${inputs[@]}") != "$inputs_id" ]]; then
        echo "The inputs of '$name' have changed during the run, so it ends here. To go on working meanwhile, run it in a clone." >&2
        exit 2
    fi
    echo "$inputs_id" >"$file.inputs"
    echo "$step_summary" >"$file.verdict"
}
