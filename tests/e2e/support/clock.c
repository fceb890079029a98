/* Preloaded into the program, to let a test advance its time. See clock.rs. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static int (*next_clock_gettime)(clockid_t, struct timespec *);
/* The only byte of the file CLOCK_MINUTES, so it is never seen half written. */
static const volatile unsigned char *minutes;

__attribute__((constructor)) static void initialize(void) {
    const char *path = getenv("CLOCK_MINUTES");
    int file = path ? open(path, O_RDONLY) : -1;
    void *mapped = mmap(NULL, 1, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    close(file);
    minutes = mapped;
    next_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (!next_clock_gettime) initialize(); /* an allocator may ask before constructors run */
    int result = next_clock_gettime(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_BOOTTIME)) now->tv_sec += 60 * *minutes;
    return result;
}
