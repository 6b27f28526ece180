/* Holds a process, which loads this before the C library (LD_PRELOAD), at the end of its state's first compaction: the list of
 * files has the result, but its sync does not return. Creates the file HELD_COMPACTION then, and goes on when that is removed. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_or_hold(long call, int file)
{
    static atomic_bool has_held;
    static _Thread_local bool has_written_table;
    char thread[16] = "", link[32], path[4096] = "";
    prctl(PR_GET_NAME, thread);
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (strcmp(thread, "rocksdb:low") != 0 || readlink(link, path, sizeof path - 1) < 0 || !strstr(path, "/state/"))
        return (int)syscall(call, file);

    has_written_table |= strstr(path, ".sst") != NULL;
    if (has_written_table && strstr(path, "/MANIFEST-") && !atomic_exchange(&has_held, true)) {
        const char *marker = getenv("HELD_COMPACTION");
        close(creat(marker, 0600));
        while (access(marker, F_OK) == 0)
            usleep(10000);
    }
    return (int)syscall(call, file);
}

int fsync(int file) { return sync_or_hold(SYS_fsync, file); }

int fdatasync(int file) { return sync_or_hold(SYS_fdatasync, file); }
