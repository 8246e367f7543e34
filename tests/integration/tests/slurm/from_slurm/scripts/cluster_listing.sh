#$ sinfo
#$ sinfo -o %P
#$ sinfo -h -N -p all -o '%N %c %t %f %G'
#$ sinfo -h -p all -o '%F %C'
#> PARTITION AVAIL  TIMELIMIT  NODES  STATE NODELIST
#> all*         up   infinite      3   idle n[2-4]
#> debug        up   infinite      1   idle n2
#> gpu          up   infinite      1   idle n4
#> PARTITION
#> all*
#> debug
#> gpu
#> n2 4 idle cpu,skylake (null)
#> n3 4 idle cpu,skylake (null)
#> n4 4 idle gpu,a100 gpu:2
#> 0/3/0/3 0/12/0/12
