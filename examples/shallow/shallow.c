/*
 * Shallow water on the sea of the Earth: an example of an MPI kernel on dc's C library.
 *
 *     dcrun -n 4 --domain MASK --merge grid:h.npy ./shallow [steady] [HOURS]
 *
 * A hill of water spreads over the sea, for 24 hours; or with `steady` there is the flow that the scheme is checked
 * with. The result is the depth of the water, in m. The scheme is in scheme.c.
 */
#include <limits.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "dcarrays.h"
#include "scheme.h"

static void fail(const char *what)
{
    fprintf(stderr, "shallow: %s\n", what);
    MPI_Abort(MPI_COMM_WORLD, 1);
}

static struct block make_block(const struct grid *grid)
{
    uint64_t shape[2];
    const uint64_t cells = dc_array_shape(shape);
    if (cells > INT_MAX / FIELDS)
        fail("the blocks are too large: use more ranks");
    struct block b = {.height = (int)shape[0], .width = (int)shape[1]};
    dc_block(b.corners);
    b.state = calloc(3 * FIELDS * cells, sizeof(double));
    b.sea = malloc(cells);
    if (!b.state || !b.sea)
        fail("out of memory");
    b.start = b.state + FIELDS * cells;
    b.next = b.start + FIELDS * cells;
    dc_array_mask(b.sea, cells);
    for (int i = 0; i < (int)cells; i++)
        b.sea[i] &= is_between_walls(grid, (int64_t)b.corners[1] + i / b.width - 1);
    return b;
}

int main(int argc, char **argv)
{
    MPI_Init(&argc, &argv);
    const int is_steady = argc > 1 && strcmp(argv[1], "steady") == 0;
    const double hours = argc > 1 + is_steady ? atof(argv[1 + is_steady]) : 24.0;
    if (!(hours > 0.0 && hours < 1e6) || argc > 2 + is_steady)
        fail("usage: shallow [steady] [HOURS]");

    dc_start(MPI_COMM_WORLD, 1, DC_PERIODIC_X);
    uint32_t nx, ny;
    dc_grid(&nx, &ny);
    const struct grid grid = make_grid(nx, ny);
    const uint64_t steps = (uint64_t)ceil(hours * 3600.0 / longest_step(&grid));
    const double seconds = hours * 3600.0 / (double)steps;

    struct block b = make_block(&grid);
    const uint64_t cells = dc_array_shape(NULL);
    start_from(is_steady ? STEADY : HILL, &grid, &b);
    dc_array("huv", DC_F8, 1, b.state, FIELDS * cells);

    static const double stages[] = {1.0 / 3.0, 1.0 / 2.0, 1.0};
    for (uint64_t step = dc_state("huv") + 1; step <= steps; step++) {
        memcpy(b.start, b.state, FIELDS * cells * sizeof(double));
        for (int stage = 0; stage < 3; stage++) {
            advance(&grid, &b, stages[stage] * seconds);
            dc_array("huv", DC_F8, 1, b.state, FIELDS * cells); /* A stage leaves the state in other memory. */
            dc_exchange("huv");
        }
        dc_step(step, steps);
    }
    dc_array("h", DC_F8, 1, b.state, cells);
    dc_finish("h");
    MPI_Finalize();
    return 0;
}
