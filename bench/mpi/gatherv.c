/* usage: gatherv BYTES FROM TO. Each of two ranks reads BYTES of the file FROM; rank 0 gets all by one MPI_Gatherv, verifies
 * their checksums, and writes them into TO. Prints the seconds of all that, and those without the files. All memory was
 * touched before, and the checksums are known ahead, as a journal has them. */
#include <mpi.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#ifdef __aarch64__
#pragma GCC target("+crc")
#include <arm_acle.h>
#define CRC32C __crc32cd
#else
#pragma GCC target("sse4.2")
#include <nmmintrin.h>
#define CRC32C _mm_crc32_u64
#endif

/* The sum of the CRC-32C of four quarters: independent ones keep the processor's unit busy. BYTES is a multiple of 32. */
static uint64_t checksum(const void *data, size_t bytes)
{
    const uint64_t *words = data;
    const size_t n = bytes / 32;
    uint64_t a = 1, b = 2, c = 3, d = 4;
    for (size_t i = 0; i < n; i++) {
        a = CRC32C(a, words[i]);
        b = CRC32C(b, words[n + i]);
        c = CRC32C(c, words[2 * n + i]);
        d = CRC32C(d, words[3 * n + i]);
    }
    return a + b + c + d;
}

static double gather(int rank, char *own, int bytes, char *all, uint64_t wanted)
{
    MPI_Barrier(MPI_COMM_WORLD);
    const double began = MPI_Wtime();
    MPI_Gatherv(own, bytes, MPI_BYTE, all, (int[]){bytes, bytes}, (int[]){0, bytes}, MPI_BYTE, 0, MPI_COMM_WORLD);
    if (rank == 0 && (checksum(all, bytes) != wanted || checksum(all + bytes, bytes) != wanted))
        MPI_Abort(MPI_COMM_WORLD, 1);
    return MPI_Wtime() - began;
}

static void load(const char *path, char *own, int bytes)
{
    FILE *file = fopen(path, "r");
    if (!file || fread(own, bytes, 1, file) != 1 || fclose(file) != 0)
        MPI_Abort(MPI_COMM_WORLD, 1);
}

int main(int argc, char **argv)
{
    int rank, bytes = atoi(argv[1]);
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    char *own = malloc(bytes), *all = malloc(2 * (size_t)bytes);
    if (!own || !all)
        MPI_Abort(MPI_COMM_WORLD, 1);
    load(argv[2], own, bytes);
    const uint64_t wanted = checksum(own, bytes);
    gather(rank, own, bytes, all, wanted);
    MPI_Barrier(MPI_COMM_WORLD);
    const double began = MPI_Wtime();
    load(argv[2], own, bytes);
    gather(rank, own, bytes, all, wanted);
    FILE *file;
    if (rank == 0 && (!(file = fopen(argv[3], "w")) || fwrite(all, bytes, 2, file) != 2 || fclose(file) != 0))
        MPI_Abort(MPI_COMM_WORLD, 1);
    const double whole = MPI_Wtime() - began, alone = gather(rank, own, bytes, all, wanted);
    if (rank == 0)
        printf("%f %f\n", whole, alone);
    return MPI_Finalize();
}
