/* Preloaded into a server: each sync takes DELAY_US longer. `postgres` compiles this.
 *
 * The delays of tests/harness/load/faults.c are too coarse for a benchmark: they have steps of 10 ms, and read a file. */

#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int after_delay(long call, int fd) {
    struct timespec left = {.tv_sec = DELAY_US / 1000000, .tv_nsec = DELAY_US % 1000000 * 1000L};
    /* PostgreSQL's processes signal each other, which must not shorten the delay. */
    while (nanosleep(&left, &left) != 0 && errno == EINTR) {}
    return syscall(call, fd);
}

int fsync(int fd) {
    return after_delay(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return after_delay(SYS_fdatasync, fd);
}
