/* Simulates the machine of one process, so that the program under test is the one that is released.

   Preload this library, and let MACHINE_FILE name a file that holds a `struct machine`. The file is mapped, so a change
   takes effect immediately. Monotonic clocks are not affected. If MEMINFO_FILE names a file that exists, the process
   reads it instead of /proc/meminfo. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

struct machine {
    int64_t clock_ahead_s;
    /* While it is negative, every sync waits. */
    int64_t sync_delay_ms;
    int64_t syncs_fail;
};

static const struct machine sound;
static const volatile struct machine *machine = &sound;
static int (*real_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("MACHINE_FILE");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0)
        abort(); /* A test that tests nothing would pass. */
    void *at = mmap(NULL, sizeof(struct machine), PROT_READ, MAP_SHARED, file, 0);
    close(file);
    if (at == MAP_FAILED)
        abort();
    machine = at;
}

int clock_gettime(clockid_t id, struct timespec *now) {
    if (!real_clock)
        real_clock = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int failed = real_clock(id, now);
    if (!failed && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE))
        now->tv_sec += machine->clock_ahead_s;
    return failed;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    struct timespec at;
    (void)zone;
    if (clock_gettime(CLOCK_REALTIME, &at))
        return -1;
    now->tv_sec = at.tv_sec;
    now->tv_usec = at.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *out) {
    struct timespec at;
    clock_gettime(CLOCK_REALTIME, &at);
    if (out)
        *out = at.tv_sec;
    return at.tv_sec;
}

static int sync_with(long call, int file) {
    int64_t delay_ms;
    while ((delay_ms = machine->sync_delay_ms) < 0)
        usleep(20000);
    if (delay_ms > 0)
        usleep((useconds_t)delay_ms * 1000);
    if (machine->syncs_fail) {
        errno = EIO;
        return -1;
    }
    return (int)syscall(call, file);
}

int fsync(int file) { return sync_with(SYS_fsync, file); }

int fdatasync(int file) { return sync_with(SYS_fdatasync, file); }

int open64(const char *path, int flags, ...) {
    mode_t mode = 0;
    if ((flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE) {
        va_list rest;
        va_start(rest, flags);
        mode = va_arg(rest, mode_t);
        va_end(rest);
    }
    const char *meminfo = strcmp(path, "/proc/meminfo") ? NULL : getenv("MEMINFO_FILE");
    return openat(AT_FDCWD, meminfo && !access(meminfo, R_OK) ? meminfo : path, flags, mode);
}
