# shellcheck shell=bash
# Installs the programs that the scripts in .ci need. All but Debian's packages go below target/tools. Installers show
# their errors. If apt-get or micromamba fails, the caller goes on, and skips the steps whose programs are missing.

# Without symbolic links, because a virtual environment remembers the path that it was made at.
tools=$(realpath --canonicalize-missing target/tools)

# Exact versions, so that a new release of a tool cannot change a verdict.
declare -A conda_packages=(
    [actionlint]=actionlint=1.7.12
    [cargo-deny]=cargo-deny=0.19.0
    [helm]=kubernetes-helm=4.2.0
    [llvm-profdata]=llvm-tools=23.1.5 # It must be of the LLVM that `rustc -vV` names.
    [opensearch]=opensearch=3.5.0
    [shellcheck]=shellcheck=0.11.0
    [weed]=seaweedfs=4.18
    [tofu]=opentofu=1.11.5
    [terraform-provider-aws]=terraform-provider-aws=6.46.0
)
for program in "${!conda_packages[@]}"; do
    PATH=$tools/${conda_packages[$program]/=/-}/bin:$PATH
done

has() { command -v "$1" >/dev/null; }

# install_from_conda PROGRAM...: from conda-forge. Without micromamba, the machine's own programs are used.
install_from_conda() {
    local program package prefix
    has micromamba || return 0
    for program; do
        package=${conda_packages[$program]}
        prefix=$tools/${package/=/-}
        ! compgen -G "$prefix/conda-meta/${package/=/-}-*.json" >/dev/null || continue
        echo "installing $package"
        rm -rf "$prefix"
        micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "$package" ||
            echo "NOT INSTALLED: $package, because micromamba failed"
    done
}

# install_from_debian PACKAGE...
install_from_debian() {
    (($#)) || return 0
    if has apt-get && ((EUID == 0)); then
        echo "installing $*"
        { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "$@"; } ||
            echo "NOT INSTALLED: $*, because apt-get failed"
    else
        echo "NOT INSTALLED: $*, because that takes root and apt-get"
    fi
}

# install_python_packages FOLDER REQUIREMENTS: a virtual environment, made again when the requirements change.
install_python_packages() {
    if ! cmp -s "$2" "$1/requirements.txt"; then
        echo "installing $2"
        python3 -m venv --clear "$1"
        "$1/bin/pip" install --quiet --disable-pip-version-check --requirement "$2"
        cp "$2" "$1/requirements.txt"
    fi
}

# install_node_packages FOLDER SOURCE: what package.json and package-lock.json in the folder SOURCE name.
install_node_packages() {
    if ! cmp -s "$2/package-lock.json" "$1/installed.json"; then
        echo "installing $2/package.json"
        mkdir -p "$1"
        cp "$2/package.json" "$2/package-lock.json" "$1"
        (cd "$1" && npm ci --ignore-scripts --no-audit --no-fund --loglevel error)
        cp "$2/package-lock.json" "$1/installed.json"
    fi
}

# Debian's Python can make virtual environments only with a further package.
install_python() { python3 -c 'import ensurepip, venv' 2>/dev/null || install_from_debian python3 python3-venv; }

# Python, Node.js and Go: for the linters, and for the clients in these languages.
install_languages() {
    local missing=()
    install_python
    has npm || missing+=(nodejs npm)
    has go && has protoc-gen-go && has protoc-gen-go-grpc ||
        missing+=(golang-go golang-github-golang-protobuf-1-5-dev golang-google-grpc-dev protoc-gen-go protoc-gen-go-grpc)
    install_from_debian "${missing[@]}"
}

has_postgres() { has postgres || compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null; }
has_nginx() { [[ -x /usr/sbin/nginx && -f /usr/lib/nginx/modules/ngx_stream_module.so ]]; }
has_haproxy() { [[ -x /usr/sbin/haproxy ]]; }
has_pgbouncer() { PATH=$PATH:/usr/sbin has pgbouncer; }
has_nats() { PATH=$PATH:/usr/sbin has nats-server; }
has_aws_cli_2() { [[ $(PATH=/usr/local/bin:/usr/bin aws --version 2>/dev/null) == aws-cli/2.* ]]; }

# The other people's programs that `.ci/long suites` tests against or checks with.
install_peers() {
    local missing=()
    has_postgres || missing+=(postgresql)
    has_pgbouncer || missing+=(pgbouncer)
    has_nats || missing+=(nats-server)
    has chromium || missing+=(chromium)
    has_nginx || missing+=(nginx-light libnginx-mod-stream)
    has_haproxy || missing+=(haproxy)
    has_aws_cli_2 || missing+=(awscli)
    install_from_debian "${missing[@]}"
    install_from_conda cargo-deny helm weed
}

# Prints which optional programs this machine has. A test that was skipped for lack of one must run when the list changes.
list_peers() {
    local program
    for program in chromium go protoc-gen-go protoc-gen-go-grpc npm weed; do
        if has "$program"; then echo "$program"; fi
    done
    for program in postgres pgbouncer nats nginx haproxy aws_cli_2; do
        if "has_$program"; then echo "$program"; fi
    done
}
