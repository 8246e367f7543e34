/* Linked into a kernel with --wrap=dc_checkpoint: at its end each rank prints its checkpoints, the seconds in them, and the
 * seconds from its start to the end of the last. */
#include "dcspool.h"
#include <stdio.h>
#include <time.h>

extern __typeof__(dc_checkpoint) __real_dc_checkpoint, __wrap_dc_checkpoint;

static int calls;
static double start, spent, last;

static double now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

int __wrap_dc_checkpoint(uint64_t step, const struct dc_region *regions, size_t count)
{
    const double began = now();
    const int status = __real_dc_checkpoint(step, regions, count);
    last = now();
    spent += last - began;
    calls++;
    return status;
}

__attribute__((constructor)) static void begin(void)
{
    last = start = now();
}

__attribute__((destructor)) static void end(void)
{
    printf("%d %f %f\n", calls, spent, last - start);
}
