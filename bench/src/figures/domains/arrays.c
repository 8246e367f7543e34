/*
 * Times dc's named arrays on two ranks; arrays.py runs it.
 *
 * usage: arrays exchange HALO LEVELS   prints the seconds of one exchange by dc and by hand, on a periodic grid
 *        arrays restart HALO LEVELS    prints the seconds of dc_start and dc_state, saves a step if none is, and fails
 */
#include <dcarrays.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { ROUNDS = 41, EXCHANGES = 100 };

static int halo, levels, rows, columns, rank;
static double *u, *buffers[4];

/* Copies a rectangle of all levels into a buffer, or back. */
static void copy(double *buffer, int x0, int y0, int width, int height, int is_back)
{
    for (int level = 0; level < levels; level++) {
        double *row = u + ((size_t)level * rows + y0) * columns + x0;
        for (int y = 0; y < height; y++, row += columns, buffer += width) {
            double *to = is_back ? row : buffer;
            const double *from = is_back ? buffer : row;
            if (width > 8)
                memcpy(to, from, width * sizeof *to);
            else
                for (int x = 0; x < width; x++)
                    to[x] = from[x];
        }
    }
}

/* The usual exchange of a regular grid, for one axis. The second axis brings the corners. */
static void exchange_axis(int is_x, int peer)
{
    const int width = is_x ? halo : columns, height = is_x ? rows : halo, count = width * height * levels;
    const int end = is_x ? columns : rows, places[4] = {halo, end - 2 * halo, end - halo, 0};
    MPI_Request requests[4];
    MPI_Status statuses[4];
    for (int side = 0; side < 2; side++) {
        if (peer != rank)
            MPI_Irecv(buffers[2 + side], count, MPI_DOUBLE, peer, side, MPI_COMM_WORLD, requests + 2 + side);
        copy(buffers[side], is_x * places[side], !is_x * places[side], width, height, 0);
        if (peer != rank)
            MPI_Isend(buffers[side], count, MPI_DOUBLE, peer, side, MPI_COMM_WORLD, requests + side);
    }
    if (peer != rank)
        MPI_Waitall(4, requests, statuses);
    for (int side = 2; side < 4; side++)
        copy(buffers[peer != rank ? side : side - 2], is_x * places[side], !is_x * places[side], width, height, 1);
}

static void exchange_by_hand(int is_cut_in_x)
{
    exchange_axis(1, is_cut_in_x ? 1 - rank : rank);
    exchange_axis(0, is_cut_in_x ? rank : 1 - rank);
}

static int time_exchanges(size_t bytes)
{
    uint32_t nx;
    dc_grid(&nx, NULL);
    const int is_cut_in_x = columns - 2 * halo < (int)nx;
    for (int i = 0; i < 4; i++)
        buffers[i] = calloc((size_t)(rows + columns) * halo * levels, sizeof(double));
    exchange_by_hand(is_cut_in_x);
    const double *by_hand = memcpy(malloc(bytes), u, bytes);
    dc_exchange("u");
    if (memcmp(by_hand, u, bytes) != 0)
        return 1;
    for (int round = 0; round < ROUNDS; round++) {
        const double begin = MPI_Wtime();
        for (int i = 0; i < EXCHANGES; i++)
            dc_exchange("u");
        const double middle = MPI_Wtime();
        for (int i = 0; i < EXCHANGES; i++)
            exchange_by_hand(is_cut_in_x);
        if (rank == 0)
            printf("%g %g\n", (middle - begin) / EXCHANGES, (MPI_Wtime() - middle) / EXCHANGES);
    }
    return MPI_Finalize();
}

int main(int argc, char **argv)
{
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    halo = atoi(argv[2]);
    levels = atoi(argv[3]);
    double seconds = -MPI_Wtime();
    dc_start(MPI_COMM_WORLD, halo, DC_PERIODIC_X | DC_PERIODIC_Y);
    seconds += MPI_Wtime();
    uint64_t shape[2];
    const size_t values = dc_array_shape(shape) * levels;
    rows = (int)shape[0];
    columns = (int)shape[1];
    u = malloc(values * sizeof *u);
    for (size_t i = 0; i < values; i++)
        u[i] = 2.0 * i + rank;
    dc_array("u", DC_F8, 1, u, values);
    if (strcmp(argv[1], "exchange") == 0)
        return time_exchanges(values * sizeof *u);

    MPI_Barrier(MPI_COMM_WORLD);
    seconds -= MPI_Wtime();
    if (dc_state("u") == 0)
        dc_step(1, 2);
    else if (rank == 0)
        printf("%g\n", seconds + MPI_Wtime());
    fflush(stdout);
    MPI_Finalize();
    return 3;
}
