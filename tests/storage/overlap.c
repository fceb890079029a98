/* Makes the item store seem cold and slow, and creates the file $OVERLAP once four of its reads wait at the same time. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

static _Atomic int waiting;
static _Atomic long blocks;

int getrusage(__rusage_who_t who, struct rusage *usage) {
    int result = syscall(SYS_getrusage, who, usage);
    usage->ru_inblock = ++blocks;
    return result;
}

ssize_t pread64(int file, void *into, size_t count, off64_t at) {
    char link[40], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/items/")) {
        if (++waiting >= 4) close(creat(getenv("OVERLAP"), 0600));
        usleep(20000);
        --waiting;
    }
    return syscall(SYS_pread64, file, into, count, at);
}
