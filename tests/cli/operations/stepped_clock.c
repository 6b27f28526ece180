/* Lets a test step the time of day of a running process, which loads this before the C library (LD_PRELOAD).
 * The clock is ahead by as many seconds as the file CLOCK_SHIFT_FILE has bytes. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now)
{
    long failed = syscall(SYS_clock_gettime, clock, now);
    const char *path = clock == CLOCK_REALTIME ? getenv("CLOCK_SHIFT_FILE") : NULL;
    struct stat file;
    if (failed == 0 && path != NULL && stat(path, &file) == 0)
        now->tv_sec += file.st_size;
    return (int)failed;
}
