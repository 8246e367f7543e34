/* A kernel that stays. It prints a line for each subtask, with its pid last; FAULT says what subtask 2 does first. */
#define _POSIX_C_SOURCE 200809L
#include <dcspool.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static const char *variable(const char *name) { return getenv(name) ? getenv(name) : "-"; }

int main(void) {
    const char *fault = variable("FAULT");
    while (dc_next()) {
        uint64_t step = 0, cells = dc_cells();
        struct dc_region state = {1, &cells, sizeof cells};
        if (dc_restore(&state, 1, &step) < 0) return 9;
        if (dc_subtask() == 2 && dc_attempt() == 1) {
            if (!strcmp(fault, "crash") && dc_checkpoint(7, &state, 1) == 0) raise(SIGKILL);
            if (!strcmp(fault, "exit") && dc_checkpoint(7, &state, 1) == 0) return 3;
            if (!strcmp(fault, "hang")) pause();
            if (!strcmp(fault, "copy") && dup(1) < 0) return 9;
        }
        printf("%u %s step=%d x=%s %d\n", dc_subtask(), variable("DC_SUBTASK"), (int)step, variable("DC_PARAM_X"), (int)getpid());
        if (strcmp(fault, "print") && dc_result(DC_U8, 1, DC_EFFECTIVE, &cells, 1) < 0) return 9;
    }
    fprintf(stderr, "after the loop\n");
    return !strcmp(fault, "late") ? 4 : 0;
}
