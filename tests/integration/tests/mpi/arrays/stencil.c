/*
 * A stencil on named arrays, in which each value depends on every effective cell within the halo. serial.rs computes
 * the same without dc.
 *
 * usage: stencil STEPS HALO FLAGS LEVELS VALUES IS_MESH
 * The file kill-N kills a rank once in step N, after the snapshot. While the file fail-N exists, that step fails, and
 * while wait-N exists, it waits.
 */
#define _DEFAULT_SOURCE
#include <dcarrays.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { MESH_STRIDE = 7 };

struct block {
    int cells, columns;
    unsigned char *mask, *is_own;
    int *number; /* of each own cell in the domain */
    int *place;  /* of each cell of a mesh in the arrays */
    uint32_t *u, *next;
};

static int halo, levels, values, is_mesh;
static uint32_t nx, ny;

static void number_cells(struct block *b)
{
    if (is_mesh) {
        uint64_t *numbers = calloc(b->cells, sizeof *numbers);
        const int own = dc_indices(numbers, dc_indices(NULL, 0));
        dc_halo_indices(numbers + own, b->cells - own);
        for (int i = 0; i < b->cells; i++) {
            b->number[i] = numbers[i];
            b->place[numbers[i]] = i;
            b->is_own[i] = i < own;
        }
        return;
    }
    uint32_t corners[4];
    dc_block(corners);
    for (int i = 0; i < b->cells; i++) {
        const uint32_t x = corners[0] + i % b->columns - halo, y = corners[1] + i / b->columns - halo;
        b->number[i] = y * nx + x;
        b->is_own[i] = b->mask[i] && x >= corners[0] && x < corners[2] && y >= corners[1] && y < corners[3];
    }
}

static struct block make_block(void)
{
    uint64_t shape[2];
    const int cells = dc_array_shape(shape), all = cells * levels * values;
    struct block b = {cells, shape[1], malloc(cells), malloc(cells), malloc(4 * cells), malloc(4 * nx),
                      calloc(all, 4), calloc(all, 4)};
    dc_array_mask(b.mask, cells);
    number_cells(&b);
    for (int at = 0; at < all; at++)
        if (b.is_own[at / values % cells])
            b.u[at] = (b.number[at / values % cells] * levels + at / values / cells) * values + at % values;
    dc_array("u", DC_U4, values, b.u, all);
    return b;
}

static void compute(struct block *b, uint32_t clock)
{
    for (int at = 0; at < b->cells * levels * values; at++) {
        const int i = at / values % b->cells;
        if (!b->is_own[i])
            continue;
        uint32_t sum = clock;
        for (int dy = -halo; dy <= halo; dy++) {
            for (int dx = -halo; dx <= halo; dx++) {
                if (is_mesh && abs(dx) + abs(dy) > halo)
                    continue;
                const int other =
                    is_mesh ? b->place[(b->number[i] + 100 * nx + dx + MESH_STRIDE * dy) % nx] : i + dy * b->columns + dx;
                sum = sum * 31 + (b->mask[other] ? b->u[at + (other - i) * values] : 1);
            }
        }
        b->next[at] = sum ^ sum >> 7;
    }
    uint32_t *old = b->u;
    b->u = b->next;
    b->next = old;
    dc_array("u", DC_U4, values, b->u, b->cells * levels * values);
}

static const char *order_file(const char *order, int step)
{
    static char name[32];
    snprintf(name, sizeof name, "%s-%d", order, step);
    return name;
}

static void obey_files(int step)
{
    MPI_Barrier(MPI_COMM_WORLD);
    if (unlink(order_file("kill", step)) == 0)
        raise(SIGKILL);
    if (access(order_file("fail", step), F_OK) == 0)
        exit(3);
    for (; access(order_file("wait", step), F_OK) == 0; usleep(20000))
        fclose(fopen("waits", "w"));
}

int main(int argc, char **argv)
{
    MPI_Init(&argc, &argv);
    const int steps = atoi(argv[1]);
    halo = atoi(argv[2]);
    levels = atoi(argv[4]);
    values = atoi(argv[5]);
    is_mesh = atoi(argv[6]);
    dc_start(MPI_COMM_WORLD, halo, atoi(argv[3]));
    dc_grid(&nx, &ny);
    const int count = dc_subtasks();
    struct block *blocks = calloc(count, sizeof *blocks);
    for (int i = 0; i < count; i++) {
        dc_select(i);
        blocks[i] = make_block();
    }
    uint32_t clock = 0;
    dc_scalar("clock", &clock, sizeof clock);
    int step = dc_state("u clock");
    printf("step %d: %d cells\n", step, (int)dc_mask(NULL, 0));
    dc_snapshot("u", step);
    while (++step <= steps) {
        clock = clock * 5 + 3;
        for (int i = 0; i < count; i++) {
            dc_select(i);
            compute(blocks + i, clock);
        }
        dc_exchange_begin("u");
        dc_exchange_end();
        dc_snapshot("u", step);
        obey_files(step);
        dc_step(step, steps);
    }
    dc_finish(NULL);
    return MPI_Finalize();
}
