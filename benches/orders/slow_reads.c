// Preloaded into a node: delays each read of an .sst file, and counts those reads by the name of the thread.
// The file that SLOW_READS_FILE names holds a `struct shared`. The benchmark sets the delay there.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { NAMES_MAX = 1024, NAME_BYTES = 16 };

static struct shared {
    // While this is 0, reads are neither delayed nor counted.
    volatile int64_t delay_ns;
    struct {
        char name[NAME_BYTES];
        int64_t reads;
    } threads[NAMES_MAX];
} *shared;

static pthread_mutex_t counting = PTHREAD_MUTEX_INITIALIZER;

__attribute__((constructor)) static void map_file(void) {
    const char *path = getenv("SLOW_READS_FILE");
    int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (shared == MAP_FAILED) abort();
    close(file);
}

static int is_sst(int file) {
    char link[32], path[PATH_MAX];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path);
    return length >= 4 && memcmp(path + length - 4, ".sst", 4) == 0;
}

static void count_read(void) {
    char name[NAME_BYTES] = {0};
    prctl(PR_GET_NAME, name);
    pthread_mutex_lock(&counting);
    int slot = 0;
    while (shared->threads[slot].reads && strcmp(shared->threads[slot].name, name) != 0) {
        if (++slot == NAMES_MAX) abort();
    }
    memcpy(shared->threads[slot].name, name, NAME_BYTES);
    shared->threads[slot].reads++;
    pthread_mutex_unlock(&counting);
}

static void delay_read(int file) {
    // Another library's constructor may read before `map_file` has run.
    int64_t delay_ns = shared ? shared->delay_ns : 0;
    if (delay_ns == 0 || !is_sst(file)) return;
    count_read();
    struct timespec rest = {delay_ns / 1000000000, delay_ns % 1000000000};
    while (nanosleep(&rest, &rest) != 0 && errno == EINTR) {}
}

ssize_t read(int file, void *buffer, size_t length) {
    delay_read(file);
    return syscall(SYS_read, file, buffer, length);
}

ssize_t pread(int file, void *buffer, size_t length, off_t offset) {
    delay_read(file);
    return syscall(SYS_pread64, file, buffer, length, offset);
}

ssize_t pread64(int file, void *buffer, size_t length, off64_t offset) {
    return pread(file, buffer, length, offset);
}
