#$ scontrol show hostnames 'gpu[08-11],login,rack[1-2]-n[1,3]'
#$ scontrol show hostlist a1,a2,a3,b07,b08
#> gpu08
#> gpu09
#> gpu10
#> gpu11
#> login
#> rack1-n1
#> rack1-n3
#> rack2-n1
#> rack2-n3
#> a[1-3],b[07-08]
