/* Kills a process, which loads this before the C library (LD_PRELOAD), at its sync with the number FATAL_SYNC. */
#define _GNU_SOURCE
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_or_die(long call, int file)
{
    static atomic_int syncs;
    if (++syncs == atoi(getenv("FATAL_SYNC")))
        kill(getpid(), SIGKILL);
    return (int)syscall(call, file);
}

int fsync(int file) { return sync_or_die(SYS_fsync, file); }

int fdatasync(int file) { return sync_or_die(SYS_fdatasync, file); }
