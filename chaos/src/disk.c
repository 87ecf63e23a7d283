// Stands between a voter and its disk. Loaded with LD_PRELOAD; see disk.rs.
//
// RHUMB_DRILL_DISK is a folder with the voter's files in `files`, and with what the drill wants in `control`. Whatever is
// overwritten before it was synced goes to `undo`, in one file for each inode, so that a power loss can be emulated.
// Names of files are taken as durable at once.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

struct control {
    _Atomic uint32_t delay_ms;  // each sync takes this much longer
    _Atomic uint32_t fail;      // syncs fail
    _Atomic uint32_t full;      // there is no space left
    _Atomic uint32_t hits;      // calls that one of these has changed
};

static struct control *control;
static char files[PATH_MAX];
static int undo = -1;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

__attribute__((constructor)) static void begin(void) {
    const char *home = getenv("RHUMB_DRILL_DISK");
    char path[PATH_MAX + 16];
    if (!home) return;
    snprintf(path, sizeof path, "%s/control", home);
    int shared = open(path, O_RDWR | O_CLOEXEC);
    snprintf(path, sizeof path, "%s/undo", home);
    undo = open(path, O_DIRECTORY | O_CLOEXEC);
    snprintf(path, sizeof path, "%s/files", home);
    void *page = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, shared, 0);
    if (undo < 0 || page == MAP_FAILED || !realpath(path, files)) {
        perror("cannot stand between this process and its disk");
        abort();
    }
    control = page;
}

static int is_ours(int fd, struct stat *file) {
    char link[32], path[PATH_MAX];
    if (!control || syscall(SYS_fstat, fd, file) || !S_ISREG(file->st_mode)) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    size_t prefix = strlen(files);
    return length > (ssize_t)prefix && !strncmp(path, files, prefix) && path[prefix] == '/';
}

static void undo_name(char *name, size_t size, const struct stat *file) {
    snprintf(name, size, "%llu", (unsigned long long)file->st_ino);
}

// Keeps what a change of `count` bytes at `offset` replaces: three numbers, then the bytes.
static void keep(int fd, const struct stat *file, uint64_t offset, uint64_t count) {
    uint64_t size = (uint64_t)file->st_size, kept = offset < size ? size - offset : 0;
    if (kept > count) kept = count;
    uint64_t head[3] = {offset, size, kept};
    char name[32], link[32], *record = malloc(sizeof head + kept);
    memcpy(record, head, sizeof head);
    if (kept) {
        // The file may be open for writing only.
        snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
        int reader = open(link, O_RDONLY | O_CLOEXEC);
        if (pread(reader, record + sizeof head, kept, (off_t)offset) != (ssize_t)kept) abort();
        close(reader);
    }
    undo_name(name, sizeof name, file);
    // What was kept for an empty file is of no use, or belongs to an older file with the same inode.
    int out = openat(undo, name, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC | (size ? 0 : O_TRUNC), 0600);
    if (syscall(SYS_write, out, record, sizeof head + kept) != (ssize_t)(sizeof head + kept)) abort();
    close(out);
    free(record);
}

static int is_full(void) {
    if (!atomic_load(&control->full)) return 0;
    atomic_fetch_add(&control->hits, 1);
    errno = ENOSPC;
    return 1;
}

static ssize_t change(int fd, const struct iovec *parts, int count, off_t offset) {
    struct stat file;
    int is_positioned = offset >= 0;
    if (!is_ours(fd, &file)) {
        return is_positioned ? syscall(SYS_pwritev, fd, parts, count, offset, 0) : syscall(SYS_writev, fd, parts, count);
    }
    // As on a real disk, a part of the first write still fits.
    struct iovec half;
    int is_first = !atomic_load(&control->hits);
    if (is_full()) {
        if (!is_first || !count || parts->iov_len < 2) return -1;
        half = (struct iovec){parts->iov_base, parts->iov_len / 2};
        parts = &half;
        count = 1;
    }
    uint64_t bytes = 0;
    for (int part = 0; part < count; part++) bytes += parts[part].iov_len;
    pthread_mutex_lock(&lock);
    syscall(SYS_fstat, fd, &file);
    off_t at = is_positioned ? offset : fcntl(fd, F_GETFL) & O_APPEND ? file.st_size : lseek(fd, 0, SEEK_CUR);
    keep(fd, &file, (uint64_t)at, bytes);
    ssize_t done = is_positioned ? syscall(SYS_pwritev, fd, parts, count, offset, 0) : syscall(SYS_writev, fd, parts, count);
    int error = errno;
    pthread_mutex_unlock(&lock);
    errno = error;
    return done;
}

ssize_t write(int fd, const void *bytes, size_t count) {
    struct iovec part = {(void *)bytes, count};
    return change(fd, &part, 1, -1);
}

ssize_t writev(int fd, const struct iovec *parts, int count) { return change(fd, parts, count, -1); }

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    struct iovec part = {(void *)bytes, count};
    return change(fd, &part, 1, offset);
}

int ftruncate64(int fd, off64_t length) {
    struct stat file;
    if (!is_ours(fd, &file)) return (int)syscall(SYS_ftruncate, fd, length);
    if (length > file.st_size && is_full()) return -1;
    pthread_mutex_lock(&lock);
    syscall(SYS_fstat, fd, &file);
    keep(fd, &file, (uint64_t)length, UINT64_MAX);
    int done = (int)syscall(SYS_ftruncate, fd, length), error = errno;
    pthread_mutex_unlock(&lock);
    errno = error;
    return done;
}

static int sync_file(int fd, long call) {
    struct stat file;
    if (!is_ours(fd, &file)) return (int)syscall(call, fd);
    uint32_t delay = atomic_load(&control->delay_ms);
    if (delay) {
        atomic_fetch_add(&control->hits, 1);
        struct timespec time = {delay / 1000, delay % 1000 * 1000000L};
        nanosleep(&time, NULL);
    }
    if (atomic_load(&control->fail)) {
        atomic_fetch_add(&control->hits, 1);
        errno = EIO;
        return -1;
    }
    char name[32];
    undo_name(name, sizeof name, &file);
    // Nothing may be written meanwhile, or it would pass for synced.
    pthread_mutex_lock(&lock);
    int done = (int)syscall(call, fd), error = errno;
    if (!done) unlinkat(undo, name, 0);
    pthread_mutex_unlock(&lock);
    errno = error;
    return done;
}

int fsync(int fd) { return sync_file(fd, SYS_fsync); }

int fdatasync(int fd) { return sync_file(fd, SYS_fdatasync); }
