/* A disk for a node that loads this before the C library (LD_PRELOAD). By the node's clock, its synced writes
 * to a log take no time, however busy the computer is. Files in the working directory change that: with
 * `slow` they take 2 ms. Those of Tokio's threads fail with `fail`; with `stall` they rename it to `stalled`,
 * and wait until that is gone. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* After a fast sync, the thread reads the same time as before it. */
static __thread struct timespec last;
static __thread int repeats;

int clock_gettime(clockid_t clock, struct timespec *now)
{
    if (syscall(SYS_clock_gettime, clock, now) != 0)
        return -1;
    if (clock == CLOCK_MONOTONIC) {
        if (repeats)
            *now = last;
        last = *now;
        repeats = 0;
    }
    return 0;
}

static int is_log(int file)
{
    char link[32], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path);
    return length > 4 && memcmp(path + length - 4, ".log", 4) == 0;
}

int fdatasync(int file)
{
    char thread[16];
    if (!is_log(file))
        return 0;
    if (access("slow", F_OK) == 0)
        usleep(2000);
    else
        repeats = last.tv_sec > 0;
    if (prctl(PR_GET_NAME, thread) != 0 || strncmp(thread, "tokio", 5) != 0)
        return 0;
    if (rename("stall", "stalled") == 0)
        while (access("stalled", F_OK) == 0)
            usleep(1000);
    if (access("fail", F_OK) != 0)
        return 0;
    errno = ENOSPC;
    return -1;
}
