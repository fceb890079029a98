/* Preloaded into a process: keeps a record of what its syncs have made durable below one folder. disk.py reads the record.
 *
 * Only fsync and fdatasync are replaced. A sync saves the file as it is then, so it does not matter which calls wrote it.
 * Other ways to durability, such as O_SYNC, save nothing: a program that relies on them loses its data here.
 *
 *   POWER_DISK      the folder to watch
 *   POWER_RECORD    an empty folder for the record
 *   POWER_IGNORE    optional: syncs of paths that contain this text report success, and save nothing
 *
 * The files in POWER_RECORD:
 *   INODE.bytes     the contents of a file at its last sync
 *   INODE.names     the entries of a folder at its last sync, a line each: "folder INODE NAME" or "file INODE NAME"
 *   order           written by the test: "COUNT TEXT PID...". See `cut_if_ordered`
 *   cut             the path whose sync the order has prevented
 */

#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { CHUNK_BYTES = 64 * 1024, OPEN_FOLDERS_MAX = 16 };

static const char *disk, *ignored;
static int record;

/* One sync at a time: they are counted, and they share buffers. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* A wrong record would be blamed on the program under test, so every failure here ends the process. */
static void require(int is_true, const char *what) {
    if (is_true) return;
    fprintf(stderr, "syncs.c could not %s: %s\n", what, strerror(errno));
    abort();
}

static int open_in_record(const char *name, int flags) {
    return openat(record, name, flags | O_CLOEXEC, 0600);
}

/* Opens a file anew, because the program's descriptor may be for writing only, or for direct IO. */
static int reopen(int fd, int flags) {
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    int reopened = open(link, flags | O_CLOEXEC);
    require(reopened >= 0, "reopen a file");
    return reopened;
}

/* Gives a file or a folder an empty entry in the record, unless it has one. Sets `name` to that entry's name.
 *
 * The record knows files by their inode numbers, and a file system gives the number of a deleted file to the next new one.
 * A descriptor that is never closed prevents that. */
static struct stat enter(int fd, char name[NAME_MAX]) {
    struct stat status;
    require(fstat(fd, &status) == 0, "examine a file");
    snprintf(name, NAME_MAX, "%ju.%s", (uintmax_t)status.st_ino, S_ISDIR(status.st_mode) ? "names" : "bytes");
    int created = open_in_record(name, O_WRONLY | O_CREAT | O_EXCL);
    require(created >= 0 || errno == EEXIST, "extend the record");
    if (created >= 0) {
        close(created);
        reopen(fd, O_PATH);
    }
    return status;
}

/* Copies only the chunks that differ, because the log syncs a large file after each small write.
 * If the process is killed meanwhile, some of the chunks are saved, as when a real sync is interrupted. */
static void save_bytes(int fd, const char *name, off_t size) {
    static char current[CHUNK_BYTES], saved[CHUNK_BYTES];
    int file = reopen(fd, O_RDONLY);
    int copy = open_in_record(name, O_RDWR);
    require(copy >= 0, "open the copy of a file");
    require(ftruncate(copy, size) == 0, "resize the copy of a file");
    for (off_t offset = 0; offset < size; offset += CHUNK_BYTES) {
        ssize_t length = pread(copy, saved, CHUNK_BYTES, offset);
        require(length >= 0, "read the copy of a file");
        length = pread(file, current, length, offset);
        require(length >= 0, "read a file");
        if (memcmp(current, saved, length) == 0) continue;
        require(pwrite(copy, current, length, offset) == length, "write the copy of a file");
    }
    close(copy);
    close(file);
}

/* Writes the folder's entries to "listing". Returns 0 if another thread has renamed or deleted one of them meanwhile. */
static int list_folder(int fd) {
    DIR *folder = fdopendir(reopen(fd, O_RDONLY));
    int listing = open_in_record("listing", O_WRONLY | O_CREAT | O_TRUNC);
    require(folder && listing >= 0, "list a folder");
    int is_complete = 1;
    for (struct dirent *entry; (entry = readdir(folder));) {
        if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0) continue;
        int child = openat(fd, entry->d_name, O_PATH | O_CLOEXEC);
        if (child < 0) {
            require(errno == ENOENT, "open an entry of a folder");
            is_complete = 0;
            break;
        }
        char name[NAME_MAX];
        struct stat status = enter(child, name);
        const char *kind = S_ISDIR(status.st_mode) ? "folder" : "file";
        require(dprintf(listing, "%s %ju %s\n", kind, (uintmax_t)status.st_ino, entry->d_name) > 0, "write a listing");
        close(child);
    }
    close(listing);
    closedir(folder);
    return is_complete;
}

/* The rename keeps a kill from leaving half a listing. */
static void save_names(int fd, const char *name) {
    while (!list_folder(fd)) continue;
    require(renameat(record, "listing", record, name) == 0, "save a listing");
}

static void save(int fd) {
    char name[NAME_MAX];
    struct stat status = enter(fd, name);
    if (S_ISDIR(status.st_mode)) {
        save_names(fd, name);
    } else {
        save_bytes(fd, name, status.st_size);
    }
}

/* Counts the syncs of paths that contain TEXT, from when the order appears.
 * In place of the sync number COUNT, it kills each PID and then this process. */
static void cut_if_ordered(const char *path) {
    static int matching_syncs;
    int fd = open_in_record("order", O_RDONLY);
    if (fd < 0) return;
    FILE *order = fdopen(fd, "r");
    int count;
    char text[256];
    require(order && fscanf(order, "%d %255s", &count, text) == 2, "read the order");
    if (strstr(path, text) && ++matching_syncs == count) {
        require(dprintf(open_in_record("cut", O_WRONLY | O_CREAT), "%s", path) > 0, "report the cut");
        for (pid_t other; fscanf(order, "%d", &other) == 1;) kill(other, SIGKILL);
        raise(SIGKILL);
    }
    fclose(order);
}

/* Returns the path of `fd` from the root of the disk, such as "/data/log", or NULL if it is not on the disk. */
static const char *path_on_disk(int fd, char buffer[PATH_MAX]) {
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, buffer, PATH_MAX - 1);
    if (length < 0) return NULL;
    buffer[length] = '\0';
    if (strcmp(buffer, disk) == 0) return "/";
    size_t prefix = strlen(disk);
    return strncmp(buffer, disk, prefix) == 0 && buffer[prefix] == '/' ? buffer + prefix : NULL;
}

/* On the disk, the record takes the place of the real sync. */
static int on_sync(long call, int fd) {
    char buffer[PATH_MAX];
    const char *path = path_on_disk(fd, buffer);
    if (!path) return syscall(call, fd);
    pthread_mutex_lock(&lock);
    cut_if_ordered(path);
    if (!ignored || !strstr(path, ignored)) save(fd);
    pthread_mutex_unlock(&lock);
    return 0;
}

int fsync(int fd) {
    return on_sync(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return on_sync(SYS_fdatasync, fd);
}

static int save_path(const char *path, const struct stat *status, int type, struct FTW *position) {
    (void)status, (void)type, (void)position;
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    require(fd >= 0, "open a file");
    save(fd);
    return close(fd);
}

/* What the disk holds when the power comes on is durable. */
__attribute__((constructor)) static void on_power(void) {
    disk = getenv("POWER_DISK");
    ignored = getenv("POWER_IGNORE");
    record = open(getenv("POWER_RECORD"), O_PATH | O_CLOEXEC);
    require(record >= 0, "open the record");
    require(nftw(disk, save_path, OPEN_FOLDERS_MAX, FTW_PHYS) == 0, "walk through the disk");
    /* A child process would begin the record again, and take unsynced data for durable. */
    unsetenv("LD_PRELOAD");
}
