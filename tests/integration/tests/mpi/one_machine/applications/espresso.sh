#!/bin/bash
# Quantum ESPRESSO is stopped by SIGTERM to dcrun. With its recipe it must go on, and reach an undisturbed run's energy.
# shellcheck source=tests/integration/tests/mpi/one_machine/applications/common.sh
. "${0%/*}/common.sh"
export DC_GRACE=600 OMP_NUM_THREADS=1 OPENBLAS_NUM_THREADS=1
inputs=${0%/*}/../../restart_files/applications.sh

"$inputs" prepare qe
dcrun pw.x -in si.in >si.out 2>out || fail "the undisturbed run fails"
energy=$("$inputs" result qe)
[[ $energy = "result -15."* ]] || fail "silicon has no such energy: $energy"
rm -r scratch si.out

dcrun --recipe qe --continue job pw.x -in si.in >si.out 2>out </dev/null &
await grep -q 'iteration #  3' si.out
kill -TERM $!
wait $! && fail "a stopped job is a success"
dcrun --recipe qe --continue job pw.x -in si.in >>si.out 2>out || fail "the job does not go on"
[ "$(grep -c 'iteration #  1 ' si.out)" = 1 ] || fail "the run has begun again"
[ "$("$inputs" result qe)" = "$energy" ] || fail "the energy differs"
