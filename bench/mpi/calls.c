/* Prints the CPU time of the cheapest call of MPI that waits, in nanoseconds. */
#include <mpi.h>
#include <stdio.h>
#include <time.h>

int main(int argc, char **argv)
{
    const int calls = 1000000;
    MPI_Init(&argc, &argv);
    const clock_t began = clock();
    for (int call = 0; call < calls; call++)
        MPI_Barrier(MPI_COMM_SELF);
    printf("%f\n", 1e9 * (double)(clock() - began) / CLOCKS_PER_SEC / calls);
    return MPI_Finalize();
}
