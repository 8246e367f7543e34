/*
 * dcspool.h: the kernel's side of dc, for C and C++.
 *
 * A kernel is a program that dcrun starts once for each subtask. With these calls it goes on from its last checkpoint
 * after a failure, shows its progress, and hands over its result. A kernel that makes none of them still runs.
 *
 *     uint64_t step = 0;
 *     struct dc_region state[] = {{1, field, field_bytes}, {2, sums, sums_bytes}};
 *     if (dc_restore(state, 2, &step) < 0) { fprintf(stderr, "%s\n", dc_error()); return 1; }
 *     for (; step < steps; ) {
 *         compute(field, sums);
 *         step++;
 *         if (dc_checkpoint_due() > 0) dc_checkpoint(step, state, 2);
 *         dc_progress(cells_done(step));
 *     }
 *     if (dc_result(DC_F8, 1, DC_EFFECTIVE, sums, dc_cells()) < 0) { ... }
 *
 * Compile with -I<include>, link with libdcspool.a -lm -lpthread -ldl, or with -ldcspool for the shared library.
 *
 * Nothing needs to be opened or closed: the first call reads the DC_ variables of the environment (dc-kernel(7)).
 * Without them, run by hand, the kernel is subtask 0 of a spool of its own in $DC_SPOOL or ./dc-spool, and restores
 * and checkpoints there in the same way; one kernel at a time.
 *
 * Every function may be called from any thread; they take turns. Functions that return int return a negative number
 * for an error, the same each time for the same kind (below), and dc_error() says what it was. No function throws;
 * only dc_next() may end the program, and only it and dc_restore() print anything.
 */
#ifndef DCSPOOL_H
#define DCSPOOL_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Errors. */
enum dc_failure {
    DC_EINVAL = -1,    /* an argument is wrong: a null pointer, an unknown type, counts that do not fit */
    DC_EENV = -2,      /* the environment, or the spool, cannot be used */
    DC_EIO = -3,       /* a file could not be read or written: a full disk, an input/output error */
    DC_ECORRUPT = -4,  /* a checkpoint is torn, damaged or of another job */
    DC_EMISMATCH = -5, /* a checkpoint does not hold these regions */
    DC_EDOMAIN = -6,   /* the mask cannot be read, or is not the job's */
    DC_EPANIC = -7     /* a fault of the library itself */
};

/* Types of values, little-endian; numpy's codes. */
enum dc_dtype {
    DC_U1 = 1, /* uint8_t */
    DC_I1 = 2, /* int8_t */
    DC_U2 = 3, /* uint16_t */
    DC_I2 = 4, /* int16_t */
    DC_U4 = 5, /* uint32_t */
    DC_I4 = 6, /* int32_t */
    DC_U8 = 7, /* uint64_t */
    DC_I8 = 8, /* int64_t */
    DC_F4 = 9, /* float */
    DC_F8 = 10 /* double */
};

/* Orders of the values of a result. */
enum dc_layout {
    DC_EFFECTIVE = 1, /* row by row through the block, effective cells only */
    DC_BLOCK = 2,     /* row by row through the block, every cell */
    DC_BYTES = 3      /* any bytes; for dcrun --merge concat. The type is DC_U1, one value a cell */
};

/* A piece of memory that a checkpoint keeps. The id is yours and tells the regions of a checkpoint apart. */
struct dc_region {
    uint32_t id;
    void *data;     /* may be null where bytes is 0 */
    uint64_t bytes;
};

/*
 * Fills the regions from the checkpoint that this attempt goes on from, and *step with its step.
 * Returns 1 where it did, 0 where there is no checkpoint: start from the beginning.
 *
 * The whole file is verified before anything is changed. If it is damaged, the one before it is taken and a line on
 * stderr says so; if that is damaged too, the return is an error. Ids and lengths must be exactly those that were written, in
 * any order; else DC_EMISMATCH, and nothing is changed. A negative return is never a reason to start from the beginning: end
 * the program with a non-zero status.
 * (Only a disk that fails, or a file that another program changes, between the two readings leaves regions half
 * filled: DC_EIO or DC_ECORRUPT, as ever.)
 */
int dc_restore(const struct dc_region *regions, size_t n, uint64_t *step);

/*
 * Whether a checkpoint is due: 1 yes, 0 no. Cheap enough for every step.
 *
 * It is due $DC_CHECKPOINT_INTERVAL seconds after the last one (or the start); where that is not set, after a second or 20 times
 * what the last one took, whichever is longer, so that checkpoints cost about 5 % at most. And at once when dc wants
 * to stop this rank. $DC_CHECKPOINT_PERCENT lowers that share, in an MPI job to 1 % by default.
 */
int dc_checkpoint_due(void);

/*
 * Writes a checkpoint of the regions, and returns 0 when it is safely on disk. The step is yours; a later checkpoint of
 * the same subtask has a larger one. The regions must not be changed by another thread meanwhile.
 *
 * On an error, a full disk for example, nothing of it is left, the checkpoints before it stay, and the program
 * may go on. Old checkpoints are removed by dc, never by this library.
 */
int dc_checkpoint(uint64_t step, const struct dc_region *regions, size_t n);

/* Says how many of the subtask's cells are done, for the display. Returns 0. Costs less than a microsecond. */
int dc_progress(uint64_t cells);

/*
 * Hands over the result: `values` numbers in all, of the type `dtype` (enum dc_dtype), `values_per_cell` of them for each cell,
 * in the order `layout` (enum dc_layout). Returns 0 when it is safely on disk; it counts when the program then ends
 * with status 0, or gets another subtask from dc_next(). A second call replaces the first.
 *
 * In a job that merges into a grid the number of values is held against the subtask's block: DC_EINVAL.
 */
int dc_result(int dtype, uint32_t values_per_cell, int layout, const void *data, uint64_t values);

/*
 * As dc_result(), of an array with `axes` axes of the lengths `shape`, in C order. In a job that merges into a grid an
 * array of the block's shape {rows, columns}, with more values a cell {rows, columns, values}, is taken as DC_BLOCK; a
 * transposed one, or one of another shape, is refused: DC_EINVAL.
 */
int dc_result_array(int dtype, uint32_t values_per_cell, int layout, const void *data, const uint64_t *shape, size_t axes);

/*
 * Takes a subtask: returns 1 if there is one, 0 if this process gets no more. With it a kernel loads once:
 *
 *     load_tables();
 *     while (dc_next()) { dc_block(block); solve(block, field); dc_result(DC_F8, 1, DC_EFFECTIVE, field, n); }
 *
 * The first call returns the subtask that the process was started for. Each further call says that the current subtask
 * has succeeded; to fail it, end the program with another status than 0. After a return of 1 all calls, the DC_
 * variables, standard output and standard error are those of the new subtask. After a return of 0 they stay those of the last
 * one, which ends with the program. By hand there is one subtask; in an MPI job there are those of dc_subtasks().
 *
 * It flushes C's streams; flush other buffers of standard output first. No other thread may use the environment meanwhile.
 * It returns no error: if it cannot go on, it prints a line and ends the program with status 1.
 */
int dc_next(void);

/*
 * How many subtasks this rank has. One; but a rank of an MPI job with more subtasks than ranks has several, and runs once for
 * all of them. Where the environment cannot be used, 0.
 */
uint32_t dc_subtasks(void);

/*
 * Makes the calls that follow, of all threads, mean one of this rank's subtasks: 0 <= index < dc_subtasks(). Without
 * it they mean the first. Returns 0; with another index DC_EINVAL, and nothing changes.
 *
 *     if (dc_checkpoint_due() > 0)
 *         for (uint32_t i = 0; i < dc_subtasks(); i++)
 *             if (dc_select(i) < 0 || dc_checkpoint(step, state[i], 2) < 0) { ... }
 *
 * Ask dc_checkpoint_due() once for all of them, and checkpoint all at the same step: an MPI job goes on from a step of
 * which every subtask has a checkpoint.
 */
int dc_select(uint32_t index);

/* This subtask's number, from 0; its rank (the lane it runs in), from 0; its attempt, from 1. Where the environment
 * cannot be used, 0. By hand the first two are 0. */
uint32_t dc_subtask(void);
uint32_t dc_rank(void);
uint32_t dc_attempt(void);

/* This subtask's cost in effective cells. Without dcrun, those of the mask; 0 where nothing is known. Of a field of weights it is
 * the sum of the weights, and dc_mask() tells the number of effective cells. */
uint64_t dc_cells(void);

/* This subtask's block of the grid, columns block[0] <= x < block[2], rows block[1] <= y < block[3].
 * Returns 1, or 0 where the job has no domain. */
int dc_block(uint32_t block[4]);

/* The whole grid: columns and rows. Returns 1, or 0 where the job has no domain. */
int dc_grid(uint32_t *nx, uint32_t *ny);

/* For a run by hand: takes this file, as dcrun --domain does, as the domain, with the whole grid as the block. Under
 * dcrun the job has said what the domain is, and nothing happens. Returns 0. */
int dc_domain(const char *path);

/*
 * Fills mask with one byte for each cell of the block, row by row: 1 where it is effective, else 0. `n` is the length of mask
 * and must be the number of cells of the block. Returns the number of effective cells. With a null mask and n = 0 it only
 * counts. Without a domain: DC_EDOMAIN.
 */
int64_t dc_mask(unsigned char *mask, size_t n);

/* Fills indices with the place of each effective cell of the block in the whole domain, from 0: y * nx + x in a grid, its
 * number in a mesh. `n` must be their count, which is returned; with a null pointer it only counts. */
int64_t dc_indices(uint64_t *indices, size_t n);

/* The block with the cells of --halo around it, as dc_block() gives it; on a periodic axis it may reach beyond the grid.
 * Fills mask, of `n` bytes, for those cells as dc_mask() does. Either pointer may be null. Returns 0. */
int dc_halo(int64_t block[4], unsigned char *mask, size_t n);

/* Fills indices with the numbers of the cells in the halo of a part of a mesh, as dc_indices() does with its own. */
int64_t dc_halo_indices(uint64_t *indices, size_t n);

/* Fills json with the names and coordinates of the domain's axes, without a final zero. `n` must be the length, which is
 * returned; with a null pointer it only counts. */
int64_t dc_axes(char *json, size_t n);

/* Fills xy with the longitude or x of every cell of a curvilinear grid, a mesh or a list, and then the latitude or y. `n`
 * must be their number, which is returned: 0 if the file has none. With a null pointer it only counts. */
int64_t dc_coordinates(double *xy, size_t n);

/* What the last error of this thread was, as one line. Never null; valid until this thread's next call. */
const char *dc_error(void);

#ifdef __cplusplus
}
#endif

#endif
