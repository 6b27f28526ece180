/* Gives a process a wrong clock, a bad disk or little memory, when it is loaded before the C library (LD_PRELOAD). The
 * test changes the file HARDWARE_FILE while the process runs. The monotonic clock is not shifted. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

struct hardware {
    int64_t shift_s;
    /* A sync takes this long. With -1 it fails, and with -2 the disk stalls for 1.3 s of every 2 s. */
    int64_t sync_ms;
    /* Reads in HARDWARE_DISK fail: with 1 those of the state's table files, and with 2 all. */
    int64_t failing_reads;
    /* Counters for the test. A node that executes itself again starts too. */
    int64_t failed_reads;
    int64_t starts;
};

static struct hardware sound;
static volatile struct hardware *present = &sound;

__attribute__((constructor)) static void map_file(int count, char **arguments)
{
    const char *path = getenv("HARDWARE_FILE");
    if (path == NULL)
        return;
    int file = open(path, O_RDWR);
    present = mmap(NULL, sizeof sound, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (present == MAP_FAILED)
        abort();
    close(file);
    if (count > 1 && strcmp(arguments[1], "serve") == 0)
        __sync_fetch_and_add(&present->starts, 1);
}

int clock_gettime(clockid_t clock, struct timespec *now)
{
    long failed = syscall(SYS_clock_gettime, clock, now);
    if (failed == 0 && clock == CLOCK_REALTIME)
        now->tv_sec += present->shift_s;
    return (int)failed;
}

static int sync_by(long call, int file)
{
    for (int64_t waited_ms = 0; waited_ms < present->sync_ms; waited_ms += 20)
        usleep(20 * 1000);
    for (struct timespec now; present->sync_ms == -2; usleep(20 * 1000)) {
        clock_gettime(CLOCK_MONOTONIC, &now);
        if (now.tv_sec % 2 * 1000 + now.tv_nsec / 1000000 >= 1300)
            break;
    }
    if (present->sync_ms != -1)
        return (int)syscall(call, file);
    errno = EIO;
    return -1;
}

int fsync(int file)
{
    return sync_by(SYS_fsync, file);
}

int fdatasync(int file)
{
    return sync_by(SYS_fdatasync, file);
}

static int read_fails(int file)
{
    if (present->failing_reads == 0)
        return 0;
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    const char *disk = getenv("HARDWARE_DISK");
    if (readlink(link, path, sizeof path - 1) < 0 || strncmp(path, disk, strlen(disk)) != 0)
        return 0;
    const char *name = path + strlen(disk);
    if (present->failing_reads == 1 && !(strncmp(name, "state/", 6) == 0 && strstr(name, ".sst")))
        return 0;
    __sync_fetch_and_add(&present->failed_reads, 1);
    errno = EIO;
    return 1;
}

ssize_t read(int file, void *bytes, size_t count)
{
    return read_fails(file) ? -1 : syscall(SYS_read, file, bytes, count);
}

ssize_t pread(int file, void *bytes, size_t count, off_t offset)
{
    return read_fails(file) ? -1 : syscall(SYS_pread64, file, bytes, count, offset);
}

ssize_t pread64(int file, void *bytes, size_t count, off64_t offset)
{
    return pread(file, bytes, count, offset);
}

/* The file MEMORY_LIMIT_FILE stands in for the limits of the control groups, of either version. */
int open64(const char *path, int flags, ...)
{
    va_list rest;
    va_start(rest, flags);
    int mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0;
    va_end(rest);
    const char *limit = getenv("MEMORY_LIMIT_FILE");
    if (limit != NULL && (strstr(path, "/memory.max") || strstr(path, "/memory.limit_in_bytes")))
        path = limit;
    return openat(AT_FDCWD, path, flags, mode);
}
