/* A disk for a node that loads this before the C library (LD_PRELOAD). Its syncs take no time. Files in the
 * working directory change that: with `slow` they take 2 ms. Those of Tokio's threads fail with `fail`;
 * with `stall` they rename it to `stalled`, and wait until that is gone. */
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

int fdatasync(int file)
{
    (void)file;
    char thread[16];
    if (access("slow", F_OK) == 0)
        usleep(2000);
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
