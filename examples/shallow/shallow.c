/*
 * Shallow water on the sea of the Earth: an example of an MPI kernel on dc's C library.
 *
 *     dcrun -n 4 --domain MASK --merge grid:h.npy ./shallow [steady] [HOURS]
 *
 * A hill of water spreads over the sea, for 24 hours; or with `steady` there is the flow that the scheme is checked
 * with. The result is the depth of the water, in m. A rank has one block of the grid or more, each a subtask with a
 * checkpoint and a result of its own. The scheme is in scheme.c, the exchange between blocks in halo.c.
 */
#include <limits.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "dcspool.h"
#include "halo.h"

static void fail(const char *what)
{
    fprintf(stderr, "shallow: %s\n", what);
    MPI_Abort(MPI_COMM_WORLD, 1);
}

/* What dc's library returned, unless it is an error. */
static int check(int64_t status)
{
    if (status < 0)
        fail(dc_error());
    return (int)status;
}

static size_t state_bytes(const struct block *b)
{
    return (size_t)(FIELDS * b->width * b->height) * sizeof(double);
}

/* The selected subtask's block. The state is the mask for now, so that the first exchange brings the neighbours'. */
static struct block make_block(const struct grid *grid)
{
    struct block b = {0};
    if (check(dc_block(b.corners)) == 0)
        fail("there is no domain: use dcrun --domain MASK");
    const uint32_t columns = b.corners[2] - b.corners[0], rows = b.corners[3] - b.corners[1];
    b.width = (int)columns + 2;
    b.height = (int)rows + 2;
    if ((int64_t)b.width * b.height > INT_MAX / FIELDS)
        fail("the blocks are too large: use more ranks");
    b.state = calloc(3, state_bytes(&b));
    b.start = b.state + FIELDS * b.width * b.height;
    b.next = b.start + FIELDS * b.width * b.height;
    b.sea = calloc((size_t)b.height, (size_t)b.width);
    unsigned char *mask = malloc((size_t)columns * rows);
    if (!b.state || !b.sea || !mask)
        fail("out of memory");
    check(dc_mask(mask, (size_t)columns * rows));
    for (uint32_t y = 0; y < rows; y++)
        for (uint32_t x = 0; x < columns; x++)
            b.state[(y + 1) * b.width + x + 1] = mask[y * columns + x] && is_between_walls(grid, b.corners[1] + y);
    free(mask);
    return b;
}

static void hand_over(const struct block *b)
{
    const uint32_t columns = b->corners[2] - b->corners[0], rows = b->corners[3] - b->corners[1];
    double *depth = malloc((size_t)columns * rows * sizeof *depth);
    if (!depth)
        fail("out of memory");
    for (uint32_t y = 0; y < rows; y++)
        memcpy(depth + y * columns, b->state + (y + 1) * b->width + 1, columns * sizeof *depth);
    check(dc_result(DC_F8, 1, DC_BLOCK, depth, (uint64_t)columns * rows));
    free(depth);
}

int main(int argc, char **argv)
{
    MPI_Init(&argc, &argv);
    const int is_steady = argc > 1 && strcmp(argv[1], "steady") == 0;
    const double hours = argc > 1 + is_steady ? atof(argv[1 + is_steady]) : 24.0;
    if (!(hours > 0.0 && hours < 1e6) || argc > 2 + is_steady)
        fail("usage: shallow [steady] [HOURS]");

    uint32_t nx, ny;
    if (check(dc_grid(&nx, &ny)) == 0)
        fail("there is no domain: use dcrun --domain MASK");
    const struct grid grid = make_grid(nx, ny);
    const uint64_t steps = (uint64_t)ceil(hours * 3600.0 / longest_step(&grid));
    const double seconds = hours * 3600.0 / (double)steps;

    const uint32_t count = dc_subtasks();
    struct block *blocks = calloc(count, sizeof *blocks);
    for (uint32_t i = 0; i < count; i++) {
        check(dc_select(i));
        blocks[i] = make_block(&grid);
    }
    struct halo halo = find_neighbours(&grid, blocks, (int)count);
    exchange(&halo);

    uint64_t step = 0;
    for (uint32_t i = 0; i < count; i++) {
        struct block *b = blocks + i;
        for (int cell = 0; cell < b->width * b->height; cell++)
            b->sea[cell] = b->state[cell] > 0.0;
        start_from(is_steady ? STEADY : HILL, &grid, b);
        check(dc_select(i));
        check(dc_restore(&(struct dc_region){1, b->state, state_bytes(b)}, 1, &step));
    }

    static const double stages[] = {1.0 / 3.0, 1.0 / 2.0, 1.0};
    while (step < steps) {
        for (uint32_t i = 0; i < count; i++)
            memcpy(blocks[i].start, blocks[i].state, state_bytes(blocks + i));
        for (int stage = 0; stage < 3; stage++) {
            exchange(&halo);
            for (uint32_t i = 0; i < count; i++)
                advance(&grid, blocks + i, stages[stage] * seconds);
        }
        step++;

        /* All ranks save the same step, as a restart needs it, at the pace of the one that writes longest. */
        int is_due = dc_checkpoint_due() > 0;
        MPI_Allreduce(MPI_IN_PLACE, &is_due, 1, MPI_INT, MPI_LAND, MPI_COMM_WORLD);
        for (uint32_t i = 0; i < count; i++) {
            check(dc_select(i));
            if (is_due && dc_checkpoint(step, &(struct dc_region){1, blocks[i].state, state_bytes(blocks + i)}, 1) < 0)
                fprintf(stderr, "shallow: no checkpoint at step %lu: %s\n", (unsigned long)step, dc_error());
            dc_progress(dc_cells() * step / steps);
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        check(dc_select(i));
        hand_over(blocks + i);
    }
    free_neighbours(&halo);
    MPI_Finalize();
    return 0;
}
