/* Makes a process, which loads this before the C library (LD_PRELOAD), print the inode of each file that it syncs. */
#define _GNU_SOURCE
#include <stdio.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int file)
{
    struct stat status;
    if (fstat(file, &status) == 0)
        dprintf(STDOUT_FILENO, "synced %llu\n", (unsigned long long)status.st_ino);
    return (int)syscall(SYS_fsync, file);
}
