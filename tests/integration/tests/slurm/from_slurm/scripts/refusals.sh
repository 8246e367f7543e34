#!/bin/bash
echo "this never runs"
#$ for option in --partition=none --nodes=9 --mem=1T -c99 --time=soon --constraint=arm --gres=gpu:9 --licenses=none --reservation=none --no-such-option; do
#$     sbatch "$option" job.sh 2>/dev/null; echo "$option: $?"
#$ done
#$ echo 'echo no first line' >plain; sbatch plain 2>/dev/null; echo "no #!: $?"
#$ sed 's/$/\r/' job.sh >plain; sbatch plain 2>/dev/null; echo "CRLF: $?"; rm plain
#> --partition=none: 1
#> --nodes=9: 1
#> --mem=1T: 1
#> -c99: 1
#> --time=soon: 255
#> --constraint=arm: 1
#> --gres=gpu:9: 1
#> --licenses=none: 1
#> --reservation=none: 1
#> --no-such-option: 255
#> no #!: 1
#> CRLF: 1
