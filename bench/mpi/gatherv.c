/* usage: gatherv BYTES FROM TO. Each of two ranks reads BYTES of the file FROM; rank 0 gets all by one MPI_Gatherv and
 * writes them into TO. Prints the seconds of all that, and those of the call alone. All memory was touched before. */
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static double gather(char *own, int bytes, char *all)
{
    MPI_Barrier(MPI_COMM_WORLD);
    const double began = MPI_Wtime();
    MPI_Gatherv(own, bytes, MPI_BYTE, all, (int[]){bytes, bytes}, (int[]){0, bytes}, MPI_BYTE, 0, MPI_COMM_WORLD);
    return MPI_Wtime() - began;
}

int main(int argc, char **argv)
{
    int rank, bytes = atoi(argv[1]);
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    char *own = malloc(bytes), *all = malloc(2 * (size_t)bytes);
    if (!own || !all)
        MPI_Abort(MPI_COMM_WORLD, 1);
    gather(memset(own, 1, bytes), bytes, all);
    MPI_Barrier(MPI_COMM_WORLD);
    const double began = MPI_Wtime();
    FILE *file = fopen(argv[2], "r");
    if (!file || fread(own, bytes, 1, file) != 1)
        MPI_Abort(MPI_COMM_WORLD, 1);
    gather(own, bytes, all);
    if (rank == 0 && (!(file = fopen(argv[3], "w")) || fwrite(all, bytes, 2, file) != 2 || fclose(file) != 0))
        MPI_Abort(MPI_COMM_WORLD, 1);
    const double whole = MPI_Wtime() - began, alone = gather(own, bytes, all);
    if (rank == 0)
        printf("%f %f\n", whole, alone);
    return MPI_Finalize();
}
