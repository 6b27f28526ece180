/* Shifts the time of day that a process reads by CLOCK_SHIFT_S seconds, when it is loaded before the C library
 * (LD_PRELOAD). The monotonic clock is not shifted. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now)
{
    long failed = syscall(SYS_clock_gettime, clock, now);
    const char *shift = getenv("CLOCK_SHIFT_S");
    if (failed == 0 && clock == CLOCK_REALTIME && shift != NULL)
        now->tv_sec += atol(shift);
    return (int)failed;
}
