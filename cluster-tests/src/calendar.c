// Shifts the system clock of evergate, charon and Node.js by the days that a file holds, as text.
// The file is mapped, so a change counts at once, also in a process that can open no file any more.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static const char *days = "0";

__attribute__((constructor)) static void map_days(void) {
    const char *program = program_invocation_short_name, *path = getenv("CALENDAR_DAYS");
    if (strcmp(program, "evergate") && strcmp(program, "charon-systemd") && strcmp(program, "node"))
        return;
    int file = open(path ? path : "/opt/days", O_RDONLY);
    days = mmap(NULL, 16, PROT_READ, MAP_SHARED, file, 0);
    if (days == MAP_FAILED) abort();
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, now);
    if (clock == CLOCK_REALTIME) now->tv_sec += atol(days) * 86400;
    return result;
}

time_t time(time_t *out) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return out ? *out = now.tv_sec : now.tv_sec;
}

int gettimeofday(struct timeval *restrict out, void *restrict zone) {
    struct timespec now;
    int result = clock_gettime(CLOCK_REALTIME, &now);
    *out = (struct timeval){now.tv_sec, now.tv_nsec / 1000};
    return result;
}
