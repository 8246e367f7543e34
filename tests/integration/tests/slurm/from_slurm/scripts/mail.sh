#!/bin/bash
#SBATCH --mail-type=BEGIN,FAIL --mail-user=ada@example.org --job-name=mailer --output=/dev/null
exit 1
#$ run job.sh; eventually grep -qs Failed ../mailbox; grep -oE 'Name=\w+ \w+|ada@.*' ../mailbox | sort
#> Submitted batch job ID
#> FAILED 1:0
#> Name=mailer Began
#> Name=mailer Failed
#> ada@example.org
#> ada@example.org
