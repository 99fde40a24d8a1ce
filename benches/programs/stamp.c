/* stamp FILE NAME [stay]: the program whose start is measured. It reads the clock first, and appends a line to FILE: NAME,
 * the time in nanoseconds, and the slot and the node if narun provides them. The line is one write, so many processes
 * can share a file. With `stay`, the program then waits for a signal. */

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static const char *variable(const char *name) {
    const char *value = getenv(name);
    return value && *value ? value : "-";
}

int main(int count, char **arguments) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (count < 3) return 2;
    char line[512];
    int length = snprintf(line, sizeof line, "%.200s %lld %.100s %.100s\n", arguments[2], now.tv_sec * 1000000000LL + now.tv_nsec,
                          variable("NARUN_JOB_SCHEDULED_TIME"), variable("NARUN_NODE_ID"));
    int fd = open(arguments[1], O_WRONLY | O_APPEND | O_CREAT, 0644);
    if (fd < 0 || write(fd, line, length) != length) return 1;
    if (count > 3) pause();
    return 0;
}
