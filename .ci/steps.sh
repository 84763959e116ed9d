# shellcheck shell=bash
# What .ci/run and .ci/soak share. A step is a function named step_NAME.
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TERM_COLOR=never

# need COMMAND PACKAGE: installs the Debian package if the command is missing.
need() {
    command -v "$1" >/dev/null && return
    if ! command -v apt-get >/dev/null; then
        echo "$1 is missing: please install $2" >&2
        exit 1
    fi
    [ -n "${has_package_lists:-}" ] || as_root apt-get update -qq
    has_package_lists=yes
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$2" >/dev/null
}

need_build_tools() {
    need cc gcc
    need c++ g++
    need git git
}

# Debian's Node.js is too old.
need_node() {
    local major=26
    PATH=$PWD/target/node/bin:$PATH
    node -e "process.exit(parseInt(process.versions.node) >= $major ? 0 : 1)" 2>/dev/null && return
    if ! command -v micromamba >/dev/null; then
        echo "Node.js $major is missing: please install it, or micromamba so that this step can" >&2
        exit 1
    fi
    micromamba create --yes --quiet --prefix "$PWD/target/node" --channel conda-forge "nodejs=$major" >/dev/null
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# Builds target/release/ramkeep with the features of packaging/build-deb, so that all steps share one build.
build_release() {
    cargo build -q --release --locked -p ramkeep --features s3
}

# Builds target/debug/ramkeep, as the README's first command does.
build_debug() {
    cargo build -q --locked
}

# Builds the optimised simulators and their tests, with faults that can be planted, and runs those tests.
simulator_tests() {
    cargo test -q -p ramkeep-paxos-fuzz -p ramkeep-sim --profile simulators --locked --features \
        ramkeep-paxos-fuzz/mutants,ramkeep-sim/mutants --test sim --test mutants --test crash_points "$@"
}

# marked_tests PATTERN: prints the name of each test that is ignored for such a reason. Cargo cannot select them.
marked_tests() {
    git grep --untracked -hE -A1 "#\[ignore = \"($1)" -- '*.rs' | sed -n 's/.*fn \([a-z0-9_]*\)(.*/\1/p'
}

# skip_marked PATTERN COMMAND...: runs a command of tests without those.
skip_marked() {
    marked_tests "$1" | sed 's/^/--skip=/' | xargs "${@:2}"
}

# Builds tests as this user, and runs them as root.
tests_as_root() {
    local runner
    runner="target.'cfg(unix)'.runner = '$([ "$(id -u)" = 0 ] && echo env || echo sudo --preserve-env=RAM_BOUND_MIB)'"
    cargo test --locked -q --config "$runner" "$@"
}

# The simulators are built without the shells, so this also shows that the cores need none.
step_simulators() {
    simulator_tests --no-fail-fast
    target/simulators/paxos-fuzz --seeds 0..2000 --jobs "$(nproc)"
    target/simulators/sim --seeds 1..37 --jobs "$(nproc)"
    target/simulators/sim --transactions --seeds 111..121 --jobs "$(nproc)"
    target/simulators/sim --snapshots --transactions --seeds 141..147 --jobs "$(nproc)"
    target/simulators/sim --crowd --moves --drawn --seeds 0..4 --jobs "$(nproc)"
    target/simulators/sim --moves --seeds 161..174 --jobs "$(nproc)"
    target/simulators/sim --mixed --transactions --seeds 1001..1005 --jobs "$(nproc)"
    target/simulators/sim --power --seeds 0..20 --jobs "$(nproc)"
    target/simulators/sim --power --snapshots --moves --seeds 60..66 --jobs "$(nproc)"
    target/simulators/sim --full --standbys --snapshots --seeds 0..6 --jobs "$(nproc)"
    target/simulators/sim --fronts --transactions --moves --snapshots --power --seeds 0..4 --jobs "$(nproc)"
    target/simulators/sim --fronts --drawn --seeds 10..16 --jobs "$(nproc)"
    target/simulators/sim --waits --standbys --drawn --seeds 0..4 --jobs "$(nproc)"
    target/simulators/sim --network --seeds 7..21 --jobs "$(nproc)"
    target/simulators/sim --network --drawn --seeds 49..53 --jobs "$(nproc)"
    target/simulators/sim --standbys --drawn --seeds 10..14 --jobs "$(nproc)"
    target/simulators/sim --machines --standbys --drawn --seeds 0..8 --jobs "$(nproc)"
    target/simulators/sim --sick --standbys --drawn --seeds 0..20 --jobs "$(nproc)"
    target/simulators/sim --chain --standbys --seeds 0..10 --jobs "$(nproc)"
    target/simulators/sim --stops --standbys --seeds 0..12 --jobs "$(nproc)"
    target/simulators/sim --rescue --standbys --drawn --seeds 0..8 --jobs "$(nproc)"
}

step_loom() {
    RUSTFLAGS="--cfg loom" cargo test -q -p ramkeep-master -p ramkeep-memory --no-default-features \
        --profile simulators --lib --target-dir target/loom --locked loom
}

# Runs the steps with these names, and prints how long each took.
run_steps() {
    local name began times=""
    for name in "$@"; do
        if ! declare -F "step_$name" >/dev/null; then
            echo "there is no step \"$name\"; the steps are: $(compgen -A function step_ | cut -c6- | xargs)" >&2
            exit 2
        fi
    done
    need_build_tools
    for name in "$@"; do
        printf '\n== %s\n' "$name"
        began=$SECONDS
        "step_$name"
        times+=$(printf '%6s s  %s' $((SECONDS - began)) "$name")$'\n'
    done
    printf '\n%s%6s s  passed\n' "$times" "$SECONDS"
}
