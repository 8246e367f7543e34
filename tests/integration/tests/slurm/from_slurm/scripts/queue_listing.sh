#!/bin/bash
#SBATCH -J listed -t 1-02:00:00 -N3 -n6 --comment=note -o /dev/null
sleep 60
#$ submit -H job.sh; squeue | sed -E 's/^ *[0-9]+ /ID /'
#$ scontrol release "$job"; reaches RUNNING
#$ squeue -u "$USER" -o '%.10j|%8T|%P|%l|%D|%C|%R|%k'
#$ squeue --me -t all -j "$job" -O Name,StateCompact,Reason
#$ scontrol show job "$job" | grep -oE '\b(JobName|JobState|Partition|TimeLimit|NumNodes|NumCPUs|NumTasks|NodeList|BatchHost)=\S*'
#$ squeue -j 999999; echo "status $?"
#$ scancel --name=listed; ended | cut -d' ' -f1
#> Submitted batch job ID
#>              JOBID PARTITION     NAME     USER ST       TIME  NODES NODELIST(REASON)
#> ID       all   listed     root PD       0:00      3 (JobHeldUser)
#>       NAME|STATE   |PARTITION|TIME_LIMIT|NODES|CPUS|NODELIST(REASON)|COMMENT
#>     listed|RUNNING |all|1-02:00:00|3|6|n[2-4]|note
#> NAME                ST                  REASON              
#> listed              R                   None                
#> JobName=listed
#> JobState=RUNNING
#> TimeLimit=1-02:00:00
#> Partition=all
#> NodeList=n[2-4]
#> BatchHost=n2
#> NumNodes=3
#> NumCPUs=6
#> NumTasks=6
#> slurm_load_jobs error: Invalid job id specified
#> status 1
#> CANCELLED
