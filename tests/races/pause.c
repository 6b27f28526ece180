/* Pauses threads at random where a busy computer preempts them: around the calls that wake another thread or
 * process, and around writes to a disk. It is loaded before the C library (LD_PRELOAD).
 *
 * One in PAUSE_ONE_IN of these points pauses, for up to PAUSE_MS_MAX milliseconds. Both are read from the
 * environment. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static long one_in = 30, ms_max = 30;

__attribute__((constructor)) static void read_settings(void)
{
    const char *text;
    if ((text = getenv("PAUSE_ONE_IN")) != NULL && atol(text) > 0)
        one_in = atol(text);
    if ((text = getenv("PAUSE_MS_MAX")) != NULL && atol(text) > 0)
        ms_max = atol(text);
}

/* SplitMix64. Threads differ by the address of their state, and processes by their ids. */
static uint64_t next_random(void)
{
    static __thread uint64_t state __attribute__((tls_model("initial-exec")));
    if (state == 0)
        state = (uintptr_t)&state ^ ((uint64_t)gettid() << 40);
    uint64_t mixed = state += 0x9e3779b97f4a7c15;
    mixed = (mixed ^ (mixed >> 30)) * 0xbf58476d1ce4e5b9;
    mixed = (mixed ^ (mixed >> 27)) * 0x94d049bb133111eb;
    return mixed ^ (mixed >> 31);
}

static void maybe_pause(void)
{
    if (next_random() % one_in != 0)
        return;
    int error = errno;
    uint64_t ns = next_random() % (ms_max * 1000000);
    nanosleep(&(struct timespec){ .tv_sec = ns / 1000000000, .tv_nsec = ns % 1000000000 }, NULL);
    errno = error;
}

/* Declares `real`, the C library's function of this name. */
#define FIND(name)                     \
    static __typeof__(name) *real;     \
    if (real == NULL)                  \
        real = dlsym(RTLD_NEXT, #name)

#define WRAP(type, name, parameters, arguments) \
    type name parameters                        \
    {                                           \
        FIND(name);                             \
        maybe_pause();                          \
        type result = real arguments;           \
        maybe_pause();                          \
        return result;                          \
    }

WRAP(ssize_t, write, (int file, const void *bytes, size_t length), (file, bytes, length))
WRAP(ssize_t, writev, (int file, const struct iovec *parts, int count), (file, parts, count))
WRAP(ssize_t, send, (int file, const void *bytes, size_t length, int flags), (file, bytes, length, flags))
WRAP(int, fsync, (int file), (file))
WRAP(int, fdatasync, (int file), (file))

/* Rust's locks and channels call futex through this function. No system call has more than six arguments. */
long syscall(long number, ...)
{
    FIND(syscall);
    long with[6];
    va_list list;
    va_start(list, number);
    for (int at = 0; at < 6; at++)
        with[at] = va_arg(list, long);
    va_end(list);
    long result = real(number, with[0], with[1], with[2], with[3], with[4], with[5]);
    if (number == SYS_futex)
        maybe_pause();
    return result;
}
