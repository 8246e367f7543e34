#!/bin/bash
# A rank of LAMMPS is killed after step 300. Its trajectory and its restart file must stay, and continue the run.
# shellcheck source=tests/integration/tests/mpi/one_machine/applications/common.sh
. "${0%/*}/common.sh"

cat >melt.in <<'INPUT'
lattice fcc 0.85
region box block 0 4 0 4 0 4
create_box 1 box
create_atoms 1 box
mass 1 1.0
velocity all create 1.5 35
pair_style lj/cut 2.5
pair_coeff 1 1 1.0 1.0
fix move all nve
dump frames all atom 100 trajectory
restart 100 state.*
run 100000000
INPUT
printf 'read_restart ../state.300\nrun 10\n' >continue.in
printf '#!/bin/sh\nlmp "$@"\nexit $?\n' >wrapper
chmod +x wrapper

runs=0
for launcher in "mpirun.openmpi --oversubscribe -n 2 lmp" "dcrun --oversubscribe -n 2 lmp" \
    "dcrun --oversubscribe -n 2 --mpi=native ../wrapper" "dcrun --oversubscribe -n 2 --mpi=exec lmp" \
    "dcrun --bind none mpirun.openmpi --oversubscribe -n 2 lmp"; do
    mkdir "run$((++runs))"
    cd "run$runs"
    $launcher -in ../melt.in >out 2>&1 </dev/null &
    await test -e state.400
    first=$(stat -c %y state.100)
    kill -KILL "$(descendants $! lmp | tail -n 1)"
    while kill -0 $! 2>/dev/null && [ "$(stat -c %y state.100)" = "$first" ]; do sleep 0.05; done
    kill $! 2>/dev/null && fail "$launcher: the run has begun again"
    wait $! && status=0 || status=$?
    [ $status = 137 ] || fail "$launcher: status $status"
    [ "$(grep -c TIMESTEP trajectory)" -ge 4 ] || fail "$launcher: the trajectory has lost frames"
    [[ $launcher = mpirun* ]] || grep -q -e --restarts out || fail "$launcher: --restarts is not named"
    mkdir next
    (cd next && lmp -in ../../continue.in | grep -q '^ *310 ') || fail "$launcher: the restart file is of no use"
    cd ..
done
echo "trust: LAMMPS keeps its files after a killed rank: $runs launchers"
