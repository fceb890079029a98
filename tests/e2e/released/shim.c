/* Preloaded into the program, to give it the time and the addresses of a recording. See shim.rs. */

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <time.h>

#define PORTS_MAX 8

static int (*next_clock_gettime)(clockid_t, struct timespec *);
static int (*next_connect)(int, const struct sockaddr *, socklen_t);

static long long offset_seconds;
static struct {
    unsigned short recorded, real;
} ports[PORTS_MAX];
static int port_count;

__attribute__((constructor)) static void initialize(void) {
    const char *offset = getenv("SHIM_OFFSET_SECONDS"), *pairs = getenv("SHIM_PORTS");
    int length;

    next_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    next_connect = dlsym(RTLD_NEXT, "connect");
    offset_seconds = offset ? atoll(offset) : 0;
    port_count = 0;
    while (pairs && port_count < PORTS_MAX &&
           sscanf(pairs, "%hu=%hu%n", &ports[port_count].recorded, &ports[port_count].real, &length) == 2) {
        port_count++;
        pairs += length;
    }
    if (getenv("SHIM_ANNOUNCE")) fputs("the shim is loaded\n", stderr);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (!next_clock_gettime) initialize(); /* an allocator may ask before constructors run */
    int result = next_clock_gettime(clock, now);
    if (result == 0 && clock == CLOCK_REALTIME) now->tv_sec += offset_seconds;
    return result;
}

int connect(int fd, const struct sockaddr *address, socklen_t length) {
    if (address->sa_family == AF_INET) {
        struct sockaddr_in target = *(const struct sockaddr_in *)address;
        for (int at = 0; at < port_count; at++) {
            if (target.sin_addr.s_addr == htonl(INADDR_LOOPBACK) && target.sin_port == htons(ports[at].recorded)) {
                target.sin_port = htons(ports[at].real);
                return next_connect(fd, (const struct sockaddr *)&target, length);
            }
        }
    }
    errno = ECONNREFUSED;
    return -1;
}
