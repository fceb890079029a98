/* Preloaded into a node: gives its disk the faults that the files in the folder $BAD_DISK describe. See damage.py.
 *
 *   sector   "INODE OFFSET": each read of that file that includes the offset fails with EIO
 *   free     "BYTES": so much space seems to be free
 *   hold     "TEXT": syncs of files whose paths contain the text wait until `hold` is deleted
 */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { TEXT_BYTES = 256, PATH_BYTES = 4096, HOLD_STEP_MICROSECONDS = 10000 };

/* Returns whether the fault is on, and its description in `text`. */
static int read_fault(const char *name, char text[TEXT_BYTES]) {
    char path[PATH_BYTES];
    snprintf(path, sizeof path, "%s/%s", getenv("BAD_DISK"), name);
    FILE *file = fopen(path, "re");
    if (!file) return 0;
    int is_on = fgets(text, TEXT_BYTES, file) != NULL;
    fclose(file);
    return is_on;
}

/* The sector belongs to an inode, because a file keeps its sectors when it is renamed. `at` < 0: the file's position. */
static int meets_bad_sector(int fd, off64_t at, size_t count) {
    char text[TEXT_BYTES];
    struct stat status;
    unsigned long inode;
    long offset;
    if (fstat(fd, &status) != 0 || !S_ISREG(status.st_mode)) return 0;
    if (!read_fault("sector", text) || sscanf(text, "%lu %ld", &inode, &offset) != 2) return 0;
    if (at < 0) at = lseek(fd, 0, SEEK_CUR);
    return status.st_ino == inode && at <= offset && offset < at + (off64_t)count;
}

ssize_t pread64(int fd, void *into, size_t count, off64_t at) {
    if (!meets_bad_sector(fd, at, count)) return syscall(SYS_pread64, fd, into, count, at);
    errno = EIO;
    return -1;
}

ssize_t read(int fd, void *into, size_t count) {
    if (!meets_bad_sector(fd, -1, count)) return syscall(SYS_read, fd, into, count);
    errno = EIO;
    return -1;
}

int statvfs(const char *path, struct statvfs *disk) {
    int (*real)(const char *, struct statvfs *) = dlsym(RTLD_NEXT, "statvfs");
    char text[TEXT_BYTES];
    int result = real(path, disk);
    if (result == 0 && read_fault("free", text)) disk->f_bavail = disk->f_bfree = atol(text) / disk->f_frsize;
    return result;
}

static int sync_unless_held(long call, int fd) {
    char link[32], path[PATH_BYTES] = "", text[TEXT_BYTES];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0) {
        while (read_fault("hold", text) && strstr(path, text)) usleep(HOLD_STEP_MICROSECONDS);
    }
    return syscall(call, fd);
}

int fsync(int fd) {
    return sync_unless_held(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return sync_unless_held(SYS_fdatasync, fd);
}
