/*
 * dcarrays.h: the named arrays of an MPI kernel, for C and C++; dcarrays(3) says what each call does.
 *
 *     dc_start(MPI_COMM_WORLD, 1, DC_PERIODIC_X);
 *     const uint64_t cells = dc_array_shape(NULL);
 *     dc_array("u", DC_F8, 1, u = initial_field(cells), cells);
 *     for (uint64_t step = dc_state("u") + 1; step <= steps; step++) {
 *         compute(u);
 *         dc_exchange("u");
 *         dc_step(step, steps);
 *     }
 *     dc_finish("u");
 *
 * An error prints one line and ends the program with status 1.
 */
#ifndef DCARRAYS_H
#define DCARRAYS_H

#include <mpi.h>

#include "dcspool.h"

#ifdef __cplusplus
extern "C" {
#endif

/* The flags of dc_start(). */
enum dc_start_flag { DC_PERIODIC_X = 1, DC_PERIODIC_Y = 2, DC_SEVERAL_BLOCKS = 4 };

/* Gives the rows and columns of the block with its halo, unless shape is null. Returns their product. */
uint64_t dc_array_shape(uint64_t shape[2]);

/* Sets a byte for each of those cells: 1 where it is effective, else 0. */
void dc_array_mask(unsigned char *mask, uint64_t cells);

/* Names data[level][row][column][value], which has `values` numbers in all. */
void dc_array(const char *name, int dtype, uint32_t values_per_cell, void *data, uint64_t values);

/* Names memory that is the same in all ranks. */
void dc_scalar(const char *name, void *data, uint64_t bytes);

/* All ranks make the calls below together. Names are separated by blanks. */

/* Fills the halos of these arrays, corners included. */
void dc_exchange(const char *names);
void dc_exchange_begin(const char *names);
void dc_exchange_end(void);

/* Declares these arrays and scalars to be the whole state, and restores them. Returns the step of the state, or 0. */
uint64_t dc_state(const char *names);

/* Adds these arrays to the time axis of the result. It comes before the dc_step() of its step. */
void dc_snapshot(const char *names, uint64_t step);

/* Ends a step: reports the progress, and writes a checkpoint when one is due. */
void dc_step(uint64_t step, uint64_t last_step);

/* Delivers the snapshots and these arrays as the result, and saves the state for --save-state. */
void dc_finish(const char *names);

/* The library links no MPI. What follows lends it the kernel's. */

struct dc_message {
    void *data;
    int bytes, rank, is_send, unused;
};

struct dc_mpi {
    int rank, size;
    /* Starts the messages in their order. `requests` has 8 bytes for each. */
    void (*start)(const struct dc_message *messages, int count, void *requests);
    void (*wait)(int count, void *requests);
    /* Replaces each byte by the bitwise or over all ranks. */
    void (*combine)(void *bytes, int count);
};

void dc_start_with(const struct dc_mpi *mpi, int halo, int flags);

/* dc's messages have their own communicator, so that they cannot meet the kernel's. */
static inline MPI_Comm *dc_mpi_comm(void)
{
    static MPI_Comm own;
    return &own;
}

static inline void dc_mpi_start(const struct dc_message *messages, int count, void *requests)
{
    MPI_Request *request = (MPI_Request *)requests;
    for (const struct dc_message *message = messages; message < messages + count; message++, request++) {
        if (message->is_send)
            MPI_Isend(message->data, message->bytes, MPI_BYTE, message->rank, 0, *dc_mpi_comm(), request);
        else
            MPI_Irecv(message->data, message->bytes, MPI_BYTE, message->rank, 0, *dc_mpi_comm(), request);
    }
}

static inline void dc_mpi_wait(int count, void *requests)
{
    /* gcc takes MPICH's constant for an empty array, and would warn. */
    MPI_Status *volatile ignored = MPI_STATUSES_IGNORE;
    MPI_Waitall(count, (MPI_Request *)requests, ignored);
}

static inline void dc_mpi_combine(void *bytes, int count)
{
    MPI_Allreduce(MPI_IN_PLACE, bytes, count, MPI_BYTE, MPI_BOR, *dc_mpi_comm());
}

/* Gives this rank its block, with a halo of so many cells. It comes after MPI_Init() and before dc_block(). */
static inline void dc_start(MPI_Comm comm, int halo, int flags)
{
    struct dc_mpi mpi = {0, 0, dc_mpi_start, dc_mpi_wait, dc_mpi_combine};
    MPI_Comm_dup(comm, dc_mpi_comm());
    MPI_Comm_set_errhandler(*dc_mpi_comm(), MPI_ERRORS_ARE_FATAL);
    MPI_Comm_rank(comm, &mpi.rank);
    MPI_Comm_size(comm, &mpi.size);
    dc_start_with(&mpi, halo, flags);
}

#ifdef __cplusplus
}
#endif

#endif
