/* Prints how many ranks there are, and on how many hosts. */
#include <mpi.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int main(void)
{
    static char own[64], all[64][64];
    int rank, size, hosts = 0;
    MPI_Init(NULL, NULL);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &size);
    gethostname(own, sizeof own - 1);
    MPI_Gather(own, sizeof own, MPI_CHAR, all, sizeof own, MPI_CHAR, 0, MPI_COMM_WORLD);
    for (int at = 0; at < size; at++)
        hosts += at == 0 || strcmp(all[at], all[at - 1]) != 0;
    if (rank == 0)
        printf("%d ranks on %d hosts\n", size, hosts);
    return MPI_Finalize();
}
