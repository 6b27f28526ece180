/* Delays each read at an offset by 2 ms, as a distant disk would, when it is loaded before the C library. RocksDB
 * reads its blocks that way. */
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread(int file, void *bytes, size_t count, off_t offset)
{
    usleep(2000);
    return syscall(SYS_pread64, file, bytes, count, offset);
}

ssize_t pread64(int file, void *bytes, size_t count, off64_t offset)
{
    return pread(file, bytes, count, offset);
}
