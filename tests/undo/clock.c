/* Preloaded into a node: moves the machine's time by CLOCK_OFFSET_SECONDS. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>

static int (*next_clock_gettime)(clockid_t, struct timespec *);
static long long offset_seconds;

__attribute__((constructor)) static void initialize(void) {
    const char *offset = getenv("CLOCK_OFFSET_SECONDS");

    offset_seconds = offset ? atoll(offset) : 0;
    next_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (!next_clock_gettime) initialize(); /* an allocator may ask before constructors run */
    int result = next_clock_gettime(clock, now);
    if (result == 0 && clock == CLOCK_REALTIME) now->tv_sec += offset_seconds;
    return result;
}
