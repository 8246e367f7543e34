/* Every process forks until that fails, and then sleeps. The first one prints a line at that moment.
 * usage: fork_bomb --in-a-test-machine */
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv)
{
    if (argc != 2 || strcmp(argv[1], "--in-a-test-machine") != 0)
        return 2;
    pid_t first = getpid();
    while (fork() >= 0)
        continue;
    if (getpid() == first)
        perror("fork is refused");
    pause();
}
