/* An MPI program that saves after every step, until the file "finish" has content. Its result depends on every step.
 * Rank 0 appends "start STEP" to the file "log" when it begins, and "saved STEP" when all ranks have saved that step.
 * usage: counter MEGABYTES; each rank holds that much memory. */
#include <dcspool.h>
#include <inttypes.h>
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

static int rank;

static void require(int holds, const char *what)
{
    if (!holds) {
        fprintf(stderr, "counter: rank %d cannot %s: %m; %s\n", rank, what, dc_error());
        exit(1);
    }
}

/* A blocking call would spin, and take the CPU from the emulated machine. */
static uint64_t sum_over_ranks(uint64_t own)
{
    uint64_t sum;
    MPI_Request request;
    int is_done = 0;
    MPI_Iallreduce(&own, &sum, 1, MPI_UINT64_T, MPI_SUM, MPI_COMM_WORLD, &request);
    while (!is_done) {
        usleep(100000);
        MPI_Test(&request, &is_done, MPI_STATUS_IGNORE);
    }
    return sum;
}

static void log_event(const char *event, uint64_t step)
{
    if (rank != 0)
        return;
    FILE *log = fopen("log", "a");
    require(log != NULL, "open the log");
    fprintf(log, "%s %" PRIu64 "\n", event, step);
    require(fflush(log) == 0 && fsync(fileno(log)) == 0 && fclose(log) == 0, "write the log");
}

/* NFS caches the absence of a file, but checks the content at each open. */
static int is_told_to_finish(void)
{
    FILE *finish = fopen("finish", "r");
    require(finish != NULL, "open the file finish");
    int has_content = fgetc(finish) != EOF;
    fclose(finish);
    return has_content;
}

int main(int argc, char **argv)
{
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    require(argc == 2, "run without its argument");
    size_t held_bytes = strtoul(argv[1], NULL, 10) << 20;
    void *held = mmap(NULL, held_bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, -1, 0);
    require(held != MAP_FAILED, "get its memory");

    uint64_t step = 0;
    uint64_t total = 0;
    struct dc_region state = {1, &total, sizeof total};
    require(dc_restore(&state, 1, &step) >= 0, "restore");
    log_event("start", step);
    uint64_t finishing_ranks = 0;
    while (finishing_ranks == 0) {
        sleep(2);
        step++;
        total += sum_over_ranks(step * (rank + 1));
        require(dc_checkpoint(step, &state, 1) == 0, "save");
        finishing_ranks = sum_over_ranks(is_told_to_finish());
        log_event("saved", step);
    }

    char result[64];
    int length = snprintf(result, sizeof result, "%d %" PRIu64 " %" PRIu64 "\n", rank, step, total);
    require(dc_result(DC_U1, 1, DC_BYTES, result, length) == 0, "hand over its result");
    return MPI_Finalize();
}
