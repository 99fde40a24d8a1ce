/* Takes more processor time than its limit, by a child in a session of its own.
 *
 * refused-by: cpu
 * needs: cpu
 * spec: {cpuCores: 0.1}
 * as: root
 * control: none, a busy machine may give it less by itself
 */

#include "escape.h"

#include <time.h>
#include <sys/resource.h>

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

int main(void) {
    double began = now();
    pid_t child = fork();
    if (child == 0) {
        setsid();
        for (;;) {}
    }
    struct timespec second = {.tv_sec = 2};
    nanosleep(&second, NULL);
    kill(child, SIGKILL);
    struct rusage used;
    if (wait4(child, NULL, 0, &used) != child) broken("wait4");
    double seconds = used.ru_utime.tv_sec + used.ru_utime.tv_usec / 1e6 + used.ru_stime.tv_sec + used.ru_stime.tv_usec / 1e6;
    /* A tenth of the time and as much again. The parent shares the quota, and may wake long after two seconds. */
    if (seconds > 0.225 * (now() - began)) { printf("%.2f s\n", seconds); escaped("processor time"); }
    errno = EDQUOT;
    refused("processor time");
}
