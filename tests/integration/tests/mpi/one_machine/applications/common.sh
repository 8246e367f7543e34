# shellcheck shell=bash
# What the scripts need. They run in an empty directory, with dcrun on PATH.
set -euo pipefail
export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 OMPI_MCA_mpi_yield_when_idle=1 OMP_NUM_THREADS=1

fail() {
    echo "$*" >&2
    tail -n 20 out >&2
    exit 1
}

# await COMMAND…: until it succeeds, while the launcher that was started last runs.
await() {
    until "$@" 2>/dev/null; do
        kill -0 $! 2>/dev/null || fail "the run has ended before: $*"
        sleep 0.05
    done
}

# descendants PID NAME
descendants() {
    local child
    for child in $(pgrep -P "$1"); do
        [ "$(cat "/proc/$child/comm" 2>/dev/null)" != "$2" ] || echo "$child"
        descendants "$child" "$2"
    done
}
