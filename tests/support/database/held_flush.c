/* Preloaded into a mysqld: holds back fsync and fdatasync, or lets calls fail as if the disk was full or broken.
 *
 * While the file $HELD_FLUSH/wanted exists, a flush of a file whose path contains that file's text waits. While
 * $HELD_FLUSH/broken exists, it fails. While $HELD_FLUSH/full exists, such files cannot be written or grow. The path of
 * each such call is appended to $HELD_FLUSH/held. A text can have alternatives, separated by "|".
 * Linked without libc: the mysqld may bring one of its own.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static void wait_a_moment(void) {
    const struct timespec moment = {0, 2000000};
    syscall(SYS_nanosleep, &moment, NULL);
}

static int is_meant(const char *folder, const char *fault, const char *path) {
    char name[4096], text[256];
    snprintf(name, sizeof name, "%s/%s", folder, fault);
    int file = open(name, O_RDONLY);
    if (file < 0) return 0;
    ssize_t size = read(file, text, sizeof text - 1);
    close(file);
    if (size <= 0) return 0;
    text[size] = 0;
    char *rest;
    for (char *part = strtok_r(text, "|", &rest); part; part = strtok_r(NULL, "|", &rest))
        if (strstr(path, part)) return 1;
    return 0;
}

static void note(const char *folder, const char *path) {
    char name[4096], line[4200];
    snprintf(name, sizeof name, "%s/held", folder);
    int file = open(name, O_WRONLY | O_CREAT | O_APPEND, 0600);
    int size = snprintf(line, sizeof line, "%s\n", path);
    /* A fault that leaves no trace would prove nothing. */
    if (file < 0 || syscall(SYS_write, file, line, size) != size) abort();
    close(file);
}

/* The folder, if the fault is meant for this file. */
static const char *meant_for(const char *fault, int descriptor, char *path, size_t room) {
    const char *folder = getenv("HELD_FLUSH");
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    ssize_t size = readlink(link, path, room - 1);
    path[size > 0 ? size : 0] = 0;
    return folder && is_meant(folder, fault, path) ? folder : NULL;
}

static int flush(long call, int descriptor) {
    char path[4096];
    const char *folder = meant_for("broken", descriptor, path, sizeof path);
    if (folder) {
        note(folder, path);
        errno = EIO;
        return -1;
    }
    folder = meant_for("wanted", descriptor, path, sizeof path);
    if (folder) {
        note(folder, path);
        while (is_meant(folder, "wanted", path)) wait_a_moment();
    }
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return flush(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return flush(SYS_fdatasync, descriptor); }

/* Whether this thread could not write and waits for room. */
static __thread int waits_for_room;

ssize_t write(int descriptor, const void *data, size_t size) {
    char path[4096];
    const char *folder = meant_for("full", descriptor, path, sizeof path);
    waits_for_room = folder != NULL;
    if (folder) {
        note(folder, path);
        errno = ENOSPC;
        return -1;
    }
    return syscall(SYS_write, descriptor, data, size);
}

/* Whether a file may not grow to this size. */
static int is_too_large(int descriptor, off_t end) {
    char path[4096];
    const char *folder = meant_for("full", descriptor, path, sizeof path);
    if (!folder || end <= syscall(SYS_lseek, descriptor, 0, SEEK_END)) return 0;
    note(folder, path);
    return 1;
}

/* InnoDB lets its tables grow with both of these. */
int posix_fallocate64(int descriptor, off_t start, off_t size) {
    if (is_too_large(descriptor, start + size)) return ENOSPC;
    return syscall(SYS_fallocate, descriptor, 0, start, size) == 0 ? 0 : errno;
}

ssize_t pwrite64(int descriptor, const void *data, size_t size, off_t at) {
    if (is_too_large(descriptor, at + (off_t)size)) {
        errno = ENOSPC;
        return -1;
    }
    return syscall(SYS_pwrite64, descriptor, data, size, at);
}

static int is_full(void) {
    char name[4096];
    const char *folder = getenv("HELD_FLUSH");
    snprintf(name, sizeof name, "%s/full", folder ? folder : "");
    return syscall(SYS_access, name, F_OK) == 0;
}

/* When the disk is full, mysqld sleeps sixty times for a second. Here it continues as soon as there is room. */
unsigned int sleep(unsigned int seconds) {
    for (long looks = seconds * 500L; looks > 0 && (!waits_for_room || is_full()); looks--) wait_a_moment();
    return 0;
}
