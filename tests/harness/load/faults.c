/* Preloaded into a node: its syncs wait as long as a file says, and a firewall can tell its connections. See faults.py. */

#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { STEP_MS = 10 };

static int path_contains(int fd, const char *part) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, part);
}

/* The file is read again after each step, so that a disk that hangs can come back. */
static int after_delay(long call, int fd) {
    for (long slept_ms = 0;; slept_ms += STEP_MS) {
        long delay_ms = 0;
        char part[64];
        FILE *file = fopen(getenv("SYNC_DELAY_FILE"), "re");
        int is_delayed = file && fscanf(file, "%ld %63s", &delay_ms, part) == 2 && slept_ms < delay_ms;
        if (file) fclose(file);
        if (!is_delayed || !path_contains(fd, part)) return syscall(call, fd);
        usleep(STEP_MS * 1000);
    }
}

int fsync(int fd) {
    return after_delay(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return after_delay(SYS_fdatasync, fd);
}

/* Marking fails without the right to manage the network, and then no link is cut either. */
int socket(int domain, int type, int protocol) {
    int fd = syscall(SYS_socket, domain, type, protocol);
    int mark = atoi(getenv("PACKET_MARK"));
    if (fd >= 0) setsockopt(fd, SOL_SOCKET, SO_MARK, &mark, sizeof mark);
    return fd;
}
