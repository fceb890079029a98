/* Preloaded into the program, to give it a disk that fills up, fails, stalls, or forgets what was not synced. See disk.rs. */

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <unistd.h>

static pthread_mutex_t saving = PTHREAD_MUTEX_INITIALIZER;

/* Whether a descriptor belongs to the data directory, but not to the log. Sets `link` to a path that opens it again. */
static int is_store(int fd, char link[64], char path[PATH_MAX]) {
    const char *data = getenv("DISK_DATA");
    snprintf(link, 64, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    if (!data || length < 0) return 0;
    path[length] = 0;
    return strncmp(path, data, strlen(data)) == 0 && strncmp(path + strlen(data), "/log", 4) != 0;
}

/* The file DISK_FAULT holds an error number, and the name of the thread whose writes get it. With 0, they wait
   until the file is gone. */
static int fails(int fd) {
    char link[64], path[PATH_MAX], thread[16] = "", named[16] = "";
    const char *fault = getenv("DISK_FAULT");
    int error = 0;
    FILE *file = fault && is_store(fd, link, path) ? fopen(fault, "r") : NULL;
    if (!file) return 0;
    int fields = fscanf(file, "%d %15s", &error, named);
    fclose(file);
    prctl(PR_GET_NAME, thread);
    if (fields != 2 || strcmp(thread, named) != 0) return 0;
    while (error == 0 && access(fault, F_OK) == 0) usleep(1000);
    errno = error;
    return error != 0;
}

ssize_t write(int fd, const void *bytes, size_t length) {
    return fails(fd) ? -1 : syscall(SYS_write, fd, bytes, length);
}

ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
    return fails(fd) ? -1 : syscall(SYS_pwrite64, fd, bytes, length, offset);
}

/* Gives a file a second name, so that no later file gets its inode. */
static void keep(int directory, const char *name, ino_t inode, const char *synced) {
    char kept[PATH_MAX];
    snprintf(kept, sizeof kept, "%s/%lu.kept", synced, inode);
    linkat(directory, name, AT_FDCWD, kept, 0);
}

static void save_names(const char *link, int to, const char *synced) {
    DIR *directory = opendir(link);
    for (struct dirent *entry; directory && (entry = readdir(directory));) {
        struct stat status;
        if (fstatat(dirfd(directory), entry->d_name, &status, 0) != 0) continue;
        if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0) continue;
        keep(dirfd(directory), entry->d_name, status.st_ino, synced);
        dprintf(to, "%s %lu %s\n", S_ISDIR(status.st_mode) ? "directory" : "file", status.st_ino, entry->d_name);
    }
    if (directory) closedir(directory);
}

static void save_bytes(const char *link, int to) {
    static char block[1 << 16];
    int from = open(link, O_RDONLY);
    ssize_t length;
    for (off_t at = 0; (at = lseek(from, at, SEEK_DATA)) >= 0; at += length) {
        length = pread(from, block, sizeof block, at);
        if (length <= 0 || syscall(SYS_pwrite64, to, block, length, at) != length) break;
    }
    if (ftruncate(to, lseek(from, 0, SEEK_END)) != 0) abort();
    close(from);
}

/* Stores what a sync makes durable in the directory DISK_SYNCED, under the number of its inode. */
static void save(int fd) {
    char link[64], path[PATH_MAX], fresh[PATH_MAX], whole[PATH_MAX];
    const char *synced = getenv("DISK_SYNCED");
    struct stat status;
    if (!synced || !is_store(fd, link, path) || fstat(fd, &status) != 0) return;
    pthread_mutex_lock(&saving);
    snprintf(fresh, sizeof fresh, "%s/fresh", synced);
    snprintf(whole, sizeof whole, "%s/%lu.%s", synced, status.st_ino, S_ISDIR(status.st_mode) ? "directory" : "file");
    int to = open(fresh, O_WRONLY | O_CREAT | O_TRUNC, 0600);
    if (S_ISDIR(status.st_mode)) {
        save_names(link, to, synced);
    } else {
        keep(AT_FDCWD, path, status.st_ino, synced);
        save_bytes(link, to);
    }
    close(to);
    if (rename(fresh, whole) != 0) abort();
    pthread_mutex_unlock(&saving);
}

int fsync(int fd) {
    save(fd);
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    save(fd);
    return syscall(SYS_fdatasync, fd);
}

/* While the file DISK_FREE exists, it holds the MiB that every disk says are free. */
int statvfs(const char *path, struct statvfs *found) {
    int (*next)(const char *, struct statvfs *) = dlsym(RTLD_NEXT, "statvfs");
    int result = next(path, found);
    const char *name = getenv("DISK_FREE");
    FILE *file = name && result == 0 ? fopen(name, "r") : NULL;
    unsigned long mib = 0;
    if (!file) return result;
    if (fscanf(file, "%lu", &mib) == 1) found->f_bavail = found->f_bfree = (mib << 20) / found->f_frsize;
    fclose(file);
    return result;
}
