#!/bin/bash
# Small inputs for the programs that have a recipe. Their time steps are short, so that rounding at a restart does not
# grow. PREFIX names a conda or Python environment with the program; without it the program is Debian's.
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
# A run that is stopped between its last line and its exit logs that line again.
result_lammps() { grep '^result' log.lammps | uniq; }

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
run_gromacs() {
    local mdrun=(gmx_mpi mdrun)
    [ -z "${PREFIX-}" ] || mdrun=(gmx mdrun -ntmpi 1)
    exec dcrun "$@" "${mdrun[@]}" -deffnm md -cpt 0.01 -ntomp 1 -pin off -dlb no
}
result_gromacs() { grep -A 1 ' Potential ' md.log | tail -n 1 | awk '{ printf "result %.3f\n", $3 }'; }

prepare_qe() {
    printf '%s\n' "&control prefix = 'si', outdir = 'scratch', pseudo_dir = '/usr/share/espresso/pseudo' /" \
        '&system ibrav = 2, celldm(1) = 10.2, nat = 2, ntyp = 1, ecutwfc = 30 /' \
        '&electrons conv_thr = 1e-11, mixing_beta = 0.1, mixing_ndim = 1, electron_maxstep = 500 /' ATOMIC_SPECIES \
        'Si 28.086 Si.pz-vbc.UPF' 'ATOMIC_POSITIONS alat' 'Si 0 0 0' 'Si 0.25 0.25 0.25' 'K_POINTS automatic' '6 6 6 1 1 1' >si.in
}
run_qe() {
    DC_CHECKPOINT_INTERVAL=$(interval_for_this_load) exec dcrun "$@" pw.x -in si.in >>si.out
}
# pw.x gets nowhere if it is asked to stop sooner than its start and first iteration take.
interval_for_this_load() {
    local begun=$EPOCHREALTIME
    sed "s/electron_maxstep = 500/electron_maxstep = 1/; s/'scratch'/'dry-run'/" si.in | dcrun -q pw.x >dry-run.out 2>&1 || true
    awk "BEGIN { print 1 + 2 * ($EPOCHREALTIME - $begun) }"
}
result_qe() { awk '/^!/ { energy = $5 } END { printf "result %.6f\n", energy }' si.out; }

foam_file() {
    mkdir -p "${1%/*}"
    printf '%s\n' "FoamFile { version 2.0; format ascii; class $2; object ${1##*/}; }" "${@:3}" >"$1"
}
prepare_openfoam() {
    foam_file system/controlDict dictionary 'startFrom latestTime;' 'stopAt endTime; endTime 0.06; deltaT 0.00005;' \
        'writeControl timeStep; writeInterval 100; purgeWrite 1; writeFormat ascii; writePrecision 15;' \
        'functions { mean { type fieldAverage; libs ("libfieldFunctionObjects.so"); writeControl writeTime;' \
        'fields (U { mean on; prime2Mean off; base time; }); } }'
    foam_file system/blockMeshDict dictionary \
        'vertices ((0 0 0) (0.1 0 0) (0.1 0.1 0) (0 0.1 0) (0 0 0.01) (0.1 0 0.01) (0.1 0.1 0.01) (0 0.1 0.01));' \
        'blocks (hex (0 1 2 3 4 5 6 7) (30 30 1) simpleGrading (1 1 1));' \
        'boundary (lid { type wall; faces ((3 7 6 2)); } walls { type wall; faces ((0 4 7 3) (2 6 5 1) (1 5 4 0)); });'
    foam_file system/decomposeParDict dictionary 'numberOfSubdomains 2; method simple; coeffs { n (2 1 1); }'
    foam_file system/fvSchemes dictionary 'ddtSchemes { default Euler; } gradSchemes { default Gauss linear; }' \
        'divSchemes { default Gauss linear; } laplacianSchemes { default Gauss linear orthogonal; }' \
        'interpolationSchemes { default linear; } snGradSchemes { default orthogonal; }'
    foam_file system/fvSolution dictionary 'solvers { "p.*" { solver PCG; preconditioner DIC; tolerance 1e-10; }' \
        'U { solver smoothSolver; smoother GaussSeidel; tolerance 1e-10; } } PISO { nCorrectors 2; pRefCell 0; pRefValue 0; }'
    foam_file constant/transportProperties dictionary 'nu 0.01;'
    foam_file 0/U volVectorField 'dimensions [0 1 -1 0 0 0 0]; internalField uniform (0 0 0); boundaryField {' \
        'lid { type fixedValue; value uniform (1 0 0); } walls { type noSlip; } defaultFaces { type empty; } }'
    foam_file 0/p volScalarField 'dimensions [0 2 -2 0 0 0 0]; internalField uniform 0;' \
        'boundaryField { "lid|walls" { type zeroGradient; } defaultFaces { type empty; } }'
    blockMesh >blockMesh.out
    [ "$RANKS" = 1 ] || decomposePar >decomposePar.out
}
run_openfoam() {
    [ "$RANKS" != 1 ] || exec dcrun "$@" icoFoam >>icoFoam.out
    exec dcrun "$@" icoFoam -parallel >>icoFoam.out
}
# The mean over all steps shows a step that was lost or repeated.
result_openfoam() {
    [ -d 0 ]
    find . -path '*/0.06/UMean' -exec cat {} + | tr -d '()' |
        awk '/^[-0-9]/ && NF == 3 { sum += $1 * $1 } END { printf "result -%.6f\n", sum }'
}

prepare_transformers() { cp "${0%/*}/applications/train.py" .; }
run_transformers() {
    HF_HUB_OFFLINE=1 exec dcrun "$@" python train.py --output_dir out --max_steps 400 --save_steps 50 --save_total_limit 2 \
        --use_cpu --disable_tqdm true --report_to none >>train.out
}
result_transformers() { echo "result -$(sha256sum <out/model.safetensors)"; }

export WM_PROJECT_DIR=${PREFIX:-/usr/share/openfoam}
[ -z "${PREFIX-}" ] || PATH=$PREFIX/bin:$PATH
export OMP_NUM_THREADS=1 OPENBLAS_NUM_THREADS=1 OMPI_MCA_mpi_yield_when_idle=1
[ "$task" != run ] || set -- --recipe "$recipe" "$@"
"${task}_$recipe" "$@"
