/* Makes the syncs of a process fail or slow down, and its reads hang, on demand. Loaded with LD_PRELOAD.
 *
 * Replaces fsync, fdatasync, msync(MS_SYNC) and writes to files opened with O_SYNC or O_DSYNC (LMDB writes its meta
 * page like this); each of these is a sync. PENSTOCK_FAULTY_DISK names the control file, which is mapped shared. The
 * fault injector can write to it at any time (chaos/shims/faulty_disk.py has the same fields). Without the file
 * nothing changes. A sync that fails is not executed: it returns -1 with errno EIO.
 *
 * It can also give the disk a volatile cache. A real disk loses direct writes that were not synced, but a file system
 * that is cut off keeps them. So open ignores O_DIRECT then, and they wait in the page cache.
 *
 * Reads hang in pread, if the file is in a folder "segments" and is open only for reading. So writes go on.
 */
#define _GNU_SOURCE
#undef _FORTIFY_SOURCE /* it defines open itself */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/types.h>
#include <time.h>
#include <unistd.h>

struct control {
    _Atomic int64_t pass;     /* this many more syncs succeed first */
    _Atomic int64_t fail;     /* then this many fail */
    _Atomic int64_t delay_us; /* additional time of each sync */
    _Atomic int64_t calls;    /* syncs so far, including failed ones */
    _Atomic int64_t failed;
    _Atomic int64_t delayed;
    _Atomic int64_t cache;    /* not 0: O_DIRECT is ignored */
    _Atomic int64_t hang;     /* not 0: reads hang */
    _Atomic int64_t hung;     /* reads that have hung so far */
};

static struct control *control;
static int (*real_fsync)(int);
static int (*real_fdatasync)(int);
static int (*real_msync)(void *, size_t, int);
static ssize_t (*real_pread)(int, void *, size_t, off_t);
static ssize_t (*real_pwrite)(int, const void *, size_t, off_t);

static void find(void) {
    if (real_pwrite)
        return;
    real_fsync = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
    real_fdatasync = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    real_msync = (int (*)(void *, size_t, int))dlsym(RTLD_NEXT, "msync");
    real_pread = (ssize_t (*)(int, void *, size_t, off_t))dlsym(RTLD_NEXT, "pread");
    real_pwrite = (ssize_t (*)(int, const void *, size_t, off_t))dlsym(RTLD_NEXT, "pwrite");
}

__attribute__((constructor)) static void open_control(void) {
    const char *path = getenv("PENSTOCK_FAULTY_DISK");
    find();
    int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    if (file < 0)
        return;
    void *mapped = mmap(NULL, sizeof(struct control), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    control = mapped == MAP_FAILED ? NULL : mapped;
    close(file);
}

/* Decrements a counter; false if it is 0. */
static int take(_Atomic int64_t *left) {
    int64_t seen = atomic_load(left);
    while (seen > 0)
        if (atomic_compare_exchange_weak(left, &seen, seen - 1))
            return 1;
    return 0;
}

/* Called before each sync: waits for the configured delay; true if the sync must fail. */
static int fails(void) {
    if (!control)
        return 0;
    atomic_fetch_add(&control->calls, 1);
    int64_t delay_us = atomic_load(&control->delay_us);
    if (delay_us > 0)
        atomic_fetch_add(&control->delayed, 1);
    /* It sleeps a second at a time, so that a repair ends a sync that hangs. */
    for (; delay_us > 0 && atomic_load(&control->delay_us) > 0; delay_us -= 1000000) {
        struct timespec left = {delay_us >= 1000000, delay_us >= 1000000 ? 0 : delay_us * 1000};
        while (nanosleep(&left, &left) < 0 && errno == EINTR)
            ;
    }
    if (take(&control->pass) || !take(&control->fail))
        return 0;
    atomic_fetch_add(&control->failed, 1);
    errno = EIO;
    return 1;
}

/* Reads the file's flags only during a fault, since LMDB calls this for every page that it writes. */
static int fails_to_write(int file) {
    if (!control || (atomic_load(&control->delay_us) <= 0 && atomic_load(&control->fail) <= 0))
        return 0;
    int flags = fcntl(file, F_GETFL);
    return flags >= 0 && (flags & O_DSYNC) && fails(); /* O_SYNC contains O_DSYNC */
}

static int only_reads_a_segment(int file) {
    char link[32], path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return (fcntl(file, F_GETFL) & O_ACCMODE) == O_RDONLY && readlink(link, path, sizeof path - 1) > 0 &&
           strstr(path, "/segments/");
}

ssize_t pread(int file, void *data, size_t length, off_t at) {
    find();
    if (control && atomic_load(&control->hang) && only_reads_a_segment(file)) {
        atomic_fetch_add(&control->hung, 1);
        while (atomic_load(&control->hang))
            usleep(100000);
    }
    return real_pread(file, data, length, at);
}

int fsync(int file) {
    find();
    return fails() ? -1 : real_fsync(file);
}

int fdatasync(int file) {
    find();
    return fails() ? -1 : real_fdatasync(file);
}

int msync(void *address, size_t length, int flags) {
    find();
    return (flags & MS_SYNC) && fails() ? -1 : real_msync(address, length, flags);
}

ssize_t pwrite(int file, const void *data, size_t length, off_t at) {
    find();
    return fails_to_write(file) ? -1 : real_pwrite(file, data, length, at);
}

static int open_with(const char *path, int flags, va_list rest) {
    mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    return openat(AT_FDCWD, path, control && atomic_load(&control->cache) ? flags & ~O_DIRECT : flags, mode);
}

int open(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int file = open_with(path, flags, rest);
    va_end(rest);
    return file;
}

#ifdef __GLIBC__ /* the same functions, by their names in programs built for large files */
int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int file = open_with(path, flags | O_LARGEFILE, rest);
    va_end(rest);
    return file;
}

ssize_t pread64(int file, void *data, size_t length, off64_t at) {
    return pread(file, data, length, (off_t)at);
}

ssize_t pwrite64(int file, const void *data, size_t length, off64_t at) {
    return pwrite(file, data, length, (off_t)at);
}
#endif
