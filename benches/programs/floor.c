/* floor COUNT SECONDS STAMP FILE: the lower bound for a burst of starts. It forks COUNT children from a tiny address space.
 * At SECONDS since 1970 it releases them at once, and each executes STAMP. */

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

int main(int count, char **arguments) {
    int gate[2];
    if (count != 5 || pipe2(gate, O_CLOEXEC)) return 2;
    for (int number = atoi(arguments[1]); number > 0; number--) {
        pid_t child = fork();
        if (child < 0) return 1;
        if (child > 0) continue;
        char name[16], byte;
        snprintf(name, sizeof name, "s%d", number);
        close(gate[1]);
        if (read(gate[0], &byte, 1) == 0) execl(arguments[3], arguments[3], arguments[4], name, (char *)NULL);
        _exit(1);
    }
    struct timespec slot = {.tv_sec = atol(arguments[2])};
    if (clock_nanosleep(CLOCK_REALTIME, TIMER_ABSTIME, &slot, NULL)) return 1;
    close(gate[1]);
    while (wait(NULL) > 0) {}
    return 0;
}
