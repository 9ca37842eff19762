/* Preloaded library that adds the seconds in the file $UPTIME_FILE to the monotonic clock of a process.
 *
 * libfaketime can shift that clock too, but not the deadlines that Rust passes to the system call `futex`. Every wait of
 * a thread with a time limit would then last as long as the shift. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const int64_t no_shift = 0;
static const volatile int64_t *shift = &no_shift;

__attribute__((constructor)) static void map_shift(void) {
    int file = open(getenv("UPTIME_FILE"), O_RDONLY);
    void *mapped = mmap(NULL, sizeof *shift, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    close(file);
    shift = mapped;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*next)(clockid_t, struct timespec *);
    if (!next) next = dlsym(RTLD_NEXT, "clock_gettime");
    int result = next(clock, time);
    if (result == 0 && clock == CLOCK_MONOTONIC) time->tv_sec += *shift;
    return result;
}

long syscall(long number, ...) {
    static long (*next)(long, ...);
    if (!next) next = dlsym(RTLD_NEXT, "syscall");
    long args[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) args[i] = va_arg(list, long);
    va_end(list);

    struct timespec deadline;
    if (number == SYS_futex && ((int)args[1] & ~FUTEX_PRIVATE_FLAG) == FUTEX_WAIT_BITSET && args[3]) {
        deadline = *(struct timespec *)args[3];
        deadline.tv_sec -= *shift;
        if (deadline.tv_sec < 0) deadline.tv_sec = 0;
        args[3] = (long)&deadline;
    }
    return next(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}
