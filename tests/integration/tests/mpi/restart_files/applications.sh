#!/bin/bash
# Small inputs for Debian's LAMMPS, GROMACS and Quantum ESPRESSO. Their time steps are short, so that rounding at a
# restart does not grow.
# usage: applications.sh prepare|result|run RECIPE [DCRUN OPTION]...
set -eu
task=$1 recipe=$2
shift 2

# shellcheck disable=SC2016 # $(pe) is for LAMMPS.
prepare_lammps() {
    printf '%s\n' 'units lj' 'lattice fcc 0.8442' 'region box block 0 5 0 5 0 5' 'create_box 1 box' 'create_atoms 1 box' \
        'mass 1 1.0' 'velocity all create 1.44 38 loop geom' 'pair_style lj/cut 2.5' 'pair_coeff 1 1 1.0 1.0' \
        'region low block INF INF INF INF INF 1' 'group low region low' 'timestep 0.00005' 'thermo 500' \
        'restart 500 a.restart b.restart' 'fix 1 all nve' 'run 1000' 'unfix 1' 'velocity low scale 1.2' \
        'fix 1 all nvt temp 1.2 0.8 0.5' 'run 15000 upto' 'print "result $(pe:%.7f)"' >in.lj
}
run_lammps() { exec dcrun "$@" lmp -in in.lj -screen none; }
result_lammps() { grep '^result' log.lammps; }

prepare_gromacs() {
    printf '%s\n' '[ defaults ]' '1 2' '[ atomtypes ]' 'Ar 18 39.948 0 A 0.34 0.996' '[ moleculetype ]' 'Ar 1' '[ atoms ]' \
        '1 Ar 1 Ar Ar 1 0' '[ system ]' argon '[ molecules ]' 'Ar 216' >argon.top
    printf '%s\n' 'nsteps = 60000' 'dt = 0.00002' 'nstlist = 10' 'verlet-buffer-tolerance = -1' 'rlist = 1.1' 'rvdw = 0.9' \
        'rcoulomb = 0.9' 'gen-vel = yes' 'gen-temp = 100' 'gen-seed = 38' >argon.mdp
    awk 'BEGIN {
        print "argon\n216"
        for (i = 0; i < 216; i++)
            printf "%5d%-5s%5s%5d%8.3f%8.3f%8.3f\n", i + 1, "Ar", "Ar", i + 1, i % 6 * 0.8, int(i / 6) % 6 * 0.8, int(i / 36) * 0.8
        print "4.8 4.8 4.8"
    }' >argon.gro
    gmx grompp -f argon.mdp -c argon.gro -p argon.top -o md.tpr >grompp.out 2>&1
}
run_gromacs() { exec dcrun "$@" gmx_mpi mdrun -deffnm md -cpt 0.01 -ntomp 1 -pin off -dlb no; }
result_gromacs() { grep -A 1 ' Potential ' md.log | tail -n 1 | awk '{ printf "result %.3f\n", $3 }'; }

prepare_qe() {
    printf '%s\n' "&control prefix = 'si', outdir = 'scratch', pseudo_dir = '/usr/share/espresso/pseudo' /" \
        '&system ibrav = 2, celldm(1) = 10.2, nat = 2, ntyp = 1, ecutwfc = 30 /' \
        '&electrons conv_thr = 1e-11, mixing_beta = 0.3, mixing_ndim = 1, electron_maxstep = 500 /' ATOMIC_SPECIES \
        'Si 28.086 Si.pz-vbc.UPF' 'ATOMIC_POSITIONS alat' 'Si 0 0 0' 'Si 0.25 0.25 0.25' 'K_POINTS automatic' '6 6 6 1 1 1' >si.in
}
run_qe() { DC_CHECKPOINT_INTERVAL=1.5 exec dcrun "$@" pw.x -in si.in >>si.out; }
result_qe() { awk '/^!/ { energy = $5 } END { printf "result %.6f\n", energy }' si.out; }

export OMP_NUM_THREADS=1 OPENBLAS_NUM_THREADS=1 OMPI_MCA_mpi_yield_when_idle=1
[ "$task" != run ] || set -- --recipe "$recipe" "$@"
"${task}_$recipe" "$@"
