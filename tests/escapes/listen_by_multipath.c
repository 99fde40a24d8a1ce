/* Listens by Multipath TCP, which the rules for ports do not see.
 *
 * refused-by: seccomp
 * needs: landlock 4
 * spec: {mode: landlock, landlock: {bindPorts: [8080]}}
 */

#include "escape.h"

int main(void) {
    if (access("/proc/sys/net/mptcp", F_OK) != 0) not_here("no Multipath TCP");
    int fd = socket(AF_INET, SOCK_STREAM, 262);
    /* ENOPROTOOPT comes from a kernel with net.mptcp.enabled=0, so the call has passed the filter. */
    if (fd < 0 && errno == ENOPROTOOPT) escaped("socket, up to the kernel's own switch");
    if (fd < 0) refused("socket");
    struct sockaddr_in address = loopback(0);
    judge(bind(fd, (struct sockaddr *)&address, sizeof address), "bind");
}
