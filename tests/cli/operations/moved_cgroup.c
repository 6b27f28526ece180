/* Lets a test set the memory limit of a running process, which loads this before the C library (LD_PRELOAD).
 * The process is in the root control group, whose memory.max is the file MEMORY_LIMIT_FILE. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int open64(const char *path, int flags, ...)
{
    va_list rest;
    va_start(rest, flags);
    int mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0;
    va_end(rest);

    if (strcmp(path, "/proc/self/cgroup") == 0)
        path = getenv("CGROUP_FILE");
    else if (strcmp(path, "/sys/fs/cgroup/memory.max") == 0)
        path = getenv("MEMORY_LIMIT_FILE");
    return (int)syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
