/* The start of an MPI without the MPI, by PMI-1: each rank publishes a value, and reads those of all ranks. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static FILE *server;

/* Reads an answer, and returns the text behind `wanted`. */
static char *answer(const char *wanted)
{
    static char line[2048];
    char *found = fgets(line, sizeof line, server) ? strstr(line, wanted) : NULL;
    if (!found)
        exit(1);
    return found + strlen(wanted);
}

int main(void)
{
    const int fd = atoi(getenv("PMI_FD")), rank = atoi(getenv("PMI_RANK")), size = atoi(getenv("PMI_SIZE"));
    server = fdopen(fd, "r");
    dprintf(fd, "cmd=init pmi_version=1 pmi_subversion=1\n");
    answer("rc=0");
    dprintf(fd, "cmd=get_my_kvsname\n");
    const char *store = strdup(strtok(answer(" kvsname="), " \n"));
    dprintf(fd, "cmd=put kvsname=%s key=k%d value=%d\n", store, rank, rank);
    answer("rc=0");
    dprintf(fd, "cmd=barrier_in\n");
    answer("barrier_out");
    for (int other = 0; other < size; other++) {
        dprintf(fd, "cmd=get kvsname=%s key=k%d\n", store, other);
        if (atoi(answer("value=")) != other)
            return 1;
    }
    dprintf(fd, "cmd=finalize\n");
    answer("finalize_ack");
    return 0;
}
