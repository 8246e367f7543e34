/* usage: uneven WEIGHTS NS. Sleeps NS nanoseconds for each unit of its block's weights in a PGM of 8 bits, so that any
 * number of ranks runs on any machine. With -DMPI it does so in steps, and waits for the other ranks after each. */
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#ifdef MPI
#include <mpi.h>
#define STEPS 4
#else
#define STEPS 1
#endif

int main(int argc, char **argv)
{
    long x0, y0, x1, y1, columns;
    FILE *weights = argc == 3 ? fopen(argv[1], "rb") : NULL;
    if (!weights || fscanf(weights, "P5 %ld %*d 255", &columns) != 1 ||
        sscanf(getenv("DC_BLOCK"), "%ld %ld %ld %ld", &x0, &y0, &x1, &y1) != 4)
        return 1;
    const long first = ftell(weights) + 1;
    long long cost = 0;
    for (long y = y0; y < y1; y++) {
        fseek(weights, first + y * columns + x0, SEEK_SET);
        for (long x = x0; x < x1; x++)
            cost += getc(weights);
    }
    const long long ns = cost * atoll(argv[2]) / STEPS;
#ifdef MPI
    MPI_Init(&argc, &argv);
#endif
    for (int step = 0; step < STEPS; step++) {
        nanosleep(&(struct timespec){ns / 1000000000, ns % 1000000000}, NULL);
#ifdef MPI
        MPI_Barrier(MPI_COMM_WORLD);
#endif
    }
#ifdef MPI
    MPI_Finalize();
#endif
    return 0;
}
