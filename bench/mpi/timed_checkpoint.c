/* Linked into a kernel with --wrap=dc_step and --wrap=fsync: at its end each rank prints its checkpoints, the seconds in them,
 * and the seconds from its start to the end of the last. A call of dc_step that syncs a file has written a checkpoint. */
#include <stdint.h>
#include <stdio.h>
#include <time.h>

void __real_dc_step(uint64_t step, uint64_t last_step);
int __real_fsync(int file);

static _Thread_local int has_synced;
static int calls;
static double start, spent, last;

static double now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

int __wrap_fsync(int file)
{
    has_synced = 1;
    return __real_fsync(file);
}

void __wrap_dc_step(uint64_t step, uint64_t last_step)
{
    const double began = now();
    has_synced = 0;
    __real_dc_step(step, last_step);
    if (!has_synced)
        return;
    last = now();
    spent += last - began;
    calls++;
}

__attribute__((constructor)) static void begin(void)
{
    last = start = now();
}

__attribute__((destructor)) static void end(void)
{
    printf("%d %f %f\n", calls, spent, last - start);
}
