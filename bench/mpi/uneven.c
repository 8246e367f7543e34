/* A kernel whose polar cells are five times as expensive: it sleeps NS nanoseconds for a cheap cell, so that any number
 * of ranks runs on any machine. With -DMPI it does so in steps, and waits for the other ranks after each. */
#include <dcspool.h>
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
    uint32_t block[4], rows;
    if (argc != 2 || dc_block(block) != 1 || dc_grid(NULL, &rows) != 1)
        return 1;
    const size_t width = block[2] - block[0], area = width * (block[3] - block[1]);
    unsigned char *mask = malloc(area);
    if (!mask || dc_mask(mask, area) < 0)
        return 1;
    long long cost = 0;
    for (size_t cell = 0; cell < area; cell++) {
        const size_t row = block[1] + cell / width;
        cost += mask[cell] * (6 * row < rows || 6 * row >= 5 * rows ? 5 : 1);
    }
    const long long ns = cost * atoll(argv[1]) / STEPS;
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
