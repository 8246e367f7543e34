#!/bin/bash
# usage: commands.sh REPEATS STEPS JOBS, on the login host of an idle site with Slurm's commands.
# Prints a line for each measurement: its name and microseconds.
set -euo pipefail
repeats=$1 steps=$2 jobs=$3

idle() { until [ -z "$(squeue -h)" ]; do sleep 0.05; done; }

mkfifo said && exec 3<>said
printf '#!/bin/bash\necho ${EPOCHREALTIME/.} >said\n' >start.sh
for _ in $(seq "$repeats"); do
    began=${EPOCHREALTIME/.}
    sbatch -Q -o /dev/null start.sh
    read -r started <&3
    echo "start $((started - began))"
    idle
done

cat >steps.sh <<'END'
#!/bin/bash
began=${EPOCHREALTIME/.}
for _ in $(seq "$1"); do srun /bin/true || { echo failed >said; exit; }; done
echo $((${EPOCHREALTIME/.} - began)) >said
END
sbatch -Q -N2 -n2 -o steps.out steps.sh "$steps"
read -r took <&3
[ "$took" != failed ] || { cat steps.out >&2 && exit 1; }
echo "steps $took"
idle

seq "$jobs" | xargs -P2 -I{} sbatch -Q -H -J held{} -o /dev/null start.sh
for _ in $(seq "$repeats"); do
    began=${EPOCHREALTIME/.}
    squeue >listed
    echo "squeue $((${EPOCHREALTIME/.} - began))"
    [ "$(wc -l <listed)" = $((jobs + 1)) ]
done
