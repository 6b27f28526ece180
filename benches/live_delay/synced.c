// Preloaded into a node: writes the time of each finished fdatasync to the file that SYNCED_FILE names.

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *synced_ns;

__attribute__((constructor)) static void map_file(void) {
    const char *path = getenv("SYNCED_FILE");
    int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    synced_ns = mmap(NULL, sizeof *synced_ns, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (synced_ns == MAP_FAILED) abort();
}

int fdatasync(int file) {
    int result = (int)syscall(SYS_fdatasync, file);
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    *synced_ns = now.tv_sec * 1000000000LL + now.tv_nsec;
    return result;
}
