/*
 * usage: shaped MAPS NS [SLOW_NODE FACTOR]. Sleeps NS nanoseconds for each unit of its blocks' cost, so that any number of
 * ranks runs on any machine. MAPS has a row length and a count of maps as uint64_t, then each map: the cost from the grid's
 * corner to each cell, as doubles. Ranks on the node with the index SLOW_NODE, or 8 * SLOW_NODE to 8 * SLOW_NODE + 7 on one
 * machine, take FACTOR times as long.
 *
 * Without -DMPI it takes START_MS milliseconds to start, and stays for further blocks if STAYS is set. With -DMPI it makes
 * STEPS steps, in which the cost drifts through the maps, with checkpoints, and sleeps while it waits for the other ranks.
 */
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#include "dcspool.h"
#ifdef MPI
#include <mpi.h>
#endif

static const uint64_t *head;
static uint64_t map_length;

static double number(const char *name)
{
    return getenv(name) ? atof(getenv(name)) : 0.0;
}

static void sleep_ns(double ns)
{
    nanosleep(&(struct timespec){(time_t)(ns / 1e9), (long)((long long)ns % 1000000000)}, NULL);
}

/* The cost of the selected block, `at` maps after the first. */
static double cost(double at)
{
    uint32_t b[4];
    if (dc_block(b) <= 0)
        exit(1);
    double sum = 0.0;
    for (uint64_t map = (uint64_t)at; map < head[1] && (double)map < at + 1.0; map++) {
        const double *sums = (const double *)(head + 2) + map * map_length;
        const double *top = sums + b[1] * head[0], *bottom = sums + b[3] * head[0];
        const double distance = (double)map > at ? (double)map - at : at - (double)map;
        sum += (1.0 - distance) * (bottom[b[2]] - bottom[b[0]] - top[b[2]] + top[b[0]]);
    }
    return sum;
}

int main(int argc, char **argv)
{
    const int file = argc > 2 ? open(argv[1], O_RDONLY) : -1;
    const off_t bytes = lseek(file, 0, SEEK_END);
    if ((head = mmap(NULL, (size_t)bytes, PROT_READ, MAP_SHARED, file, 0)) == MAP_FAILED)
        return 1;
    map_length = ((uint64_t)bytes / 8 - 2) / head[1];
    const int node = number("DC_NNODES") > 1 ? (int)number("DC_NODEID") : (int)dc_rank() / 8;
    const double unit_ns = atof(argv[2]) * (argc > 4 && node == atoi(argv[3]) ? atof(argv[4]) : 1.0);
#ifdef MPI
    MPI_Init(&argc, &argv);
    const uint64_t steps = (uint64_t)number("STEPS");
    uint64_t step = 0;
    for (uint32_t i = 0; i < dc_subtasks(); i++)
        if (dc_select(i) < 0 || dc_restore(NULL, 0, &step) < 0)
            return 1;
    while (step < steps) {
        double sum = 0.0;
        for (uint32_t i = 0; i < dc_subtasks(); i++)
            sum += dc_select(i) < 0 ? 0.0 : cost((double)(head[1] - 1) * (double)step / (double)steps);
        sleep_ns(sum * unit_ns / (double)steps);
        step++;
        int is_due = dc_checkpoint_due() > 0, has_met;
        MPI_Request request;
        MPI_Iallreduce(MPI_IN_PLACE, &is_due, 1, MPI_INT, MPI_LAND, MPI_COMM_WORLD, &request);
        while (MPI_Test(&request, &has_met, MPI_STATUS_IGNORE), !has_met)
            sleep_ns(1e6);
        for (uint32_t i = 0; i < dc_subtasks(); i++) {
            if (dc_select(i) < 0 || (is_due && dc_checkpoint(step, NULL, 0) < 0))
                return 1;
            dc_progress(dc_cells() * step / steps);
        }
    }
    return MPI_Finalize();
#else
    sleep_ns(number("START_MS") * 1e6);
    if (!getenv("STAYS"))
        sleep_ns(cost(0.0) * unit_ns);
    while (getenv("STAYS") && dc_next())
        sleep_ns(cost(0.0) * unit_ns);
    return 0;
#endif
}
