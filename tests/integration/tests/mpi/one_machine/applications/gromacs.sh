#!/bin/bash
# GROMACS is stopped by SIGTERM to its launcher. It must leave a checkpoint and say so; after a killed rank it must not
# begin again.
# shellcheck source=tests/integration/tests/mpi/one_machine/applications/common.sh
. "${0%/*}/common.sh"
export DC_GRACE=600

cat >argon.top <<'INPUT'
[ defaults ]
1 2
[ atomtypes ]
Ar 18 39.948 0 A 0.34 0.996
[ moleculetype ]
Ar 1
[ atoms ]
1 Ar 1 Ar Ar 1 0
[ system ]
argon
[ molecules ]
Ar 216
INPUT
printf '%s\n' 'nsteps = -1' 'dt = 0.005' 'nstlog = 10' 'nstlist = 10' 'rvdw = 0.9' 'rcoulomb = 0.9' 'gen-vel = yes' \
    'gen-temp = 100' 'gen-seed = 35' >argon.mdp
awk 'BEGIN {
    print "argon\n216"
    for (i = 0; i < 216; i++)
        printf "%5d%-5s%5s%5d%8.3f%8.3f%8.3f\n", i + 1, "Ar", "Ar", i + 1, i % 6 * 0.8, int(i / 6) % 6 * 0.8, int(i / 36) * 0.8
    print "4.8 4.8 4.8"
}' >argon.gro
gmx grompp -f argon.mdp -c argon.gro -p argon.top -o argon.tpr >out 2>&1 || fail "grompp fails"
mdrun="mdrun -s ../argon.tpr -ntomp 1 -nstlist 10 -pin off"
printf '#!/bin/sh\nexec gmx_mpi %s\n' "$mdrun" >direct
printf '#!/bin/sh\ngmx_mpi %s\nexit $?\n' "$mdrun" >wrapper
printf '#!/bin/sh\ngmx %s -ntmpi 1 2>&1 | tee log\n' "$mdrun" >piped
chmod +x direct wrapper piped

runs=0
begin() {
    cd "$top"
    mkdir "run$((++runs))"
    cd "run$runs"
    $1 >out 2>&1 </dev/null &
    await grep -q 'Started mdrun' md.log
}

top=$PWD
for launcher in "mpirun.openmpi --oversubscribe -n 2 ../direct" "dcrun --oversubscribe -n 2 --mpi=native ../wrapper" \
    "dcrun --oversubscribe -n 2 --mpi=exec:openmpi ../wrapper" "dcrun ../piped" \
    "dcrun --bind none mpirun.openmpi --oversubscribe -n 2 ../wrapper"; do
    begin "$launcher"
    kill -TERM $!
    wait $! || true
    # mpirun alone leaves it a second, which may be too short on a busy machine.
    if [[ $launcher = mpirun* ]]; then
        echo "trust: GROMACS under mpirun alone: $(find . -name state.cpt | wc -l) checkpoints"
        continue
    fi
    gmx dump -cp state.cpt >/dev/null 2>&1 || fail "$launcher: no checkpoint"
    grep -q 'Performance:' out || fail "$launcher: its last output is lost"
done
echo "trust: GROMACS saves behind a shell: $((runs - 1)) launchers"

begin "dcrun --oversubscribe -n 2 --mpi=native ../wrapper"
kill -KILL "$(descendants $! gmx_mpi | tail -n 1)"
while kill -0 $! 2>/dev/null && [ ! -e '#md.log.1#' ]; do sleep 0.05; done
kill $! 2>/dev/null && fail "the run has begun again"
wait $! && fail "a killed rank is a success"
grep -q -e --restarts out || fail "--restarts is not named"
