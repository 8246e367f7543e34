/* A kernel that is bound by memory: sweeps over 16 MiB for each unit of its weight, which is in its arguments by rank. */
#include <stdlib.h>

int main(int argc, char **argv)
{
    const int rank = atoi(getenv("DC_RANK"));
    const size_t count = rank + 1 < argc ? (size_t)atoi(argv[rank + 1]) << 21 : 0;
    double *cells = calloc(count, sizeof *cells);
    if (!cells || count == 0)
        return 1;
    for (int sweep = 0; sweep < 40; sweep++) {
        for (size_t cell = 0; cell < count; cell++)
            cells[cell] += 1.0;
        __asm__ volatile("" : : "r"(cells) : "memory");
    }
    return 0;
}
