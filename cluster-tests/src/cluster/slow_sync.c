/* A library for LD_PRELOAD that makes fsync and fdatasync take SYNC_MS milliseconds longer.
 * They hang while the file exists that the variable SYNC_HANGS names. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int late(long call, int file) {
    struct timespec left = {SYNC_MS / 1000, SYNC_MS % 1000 * 1000000L};
    while (nanosleep(&left, &left) != 0) {
    }
    for (const char *hangs = getenv("SYNC_HANGS"); hangs && access(hangs, F_OK) == 0;) {
        usleep(10000);
    }
    return syscall(call, file);
}

int fsync(int file) { return late(SYS_fsync, file); }

int fdatasync(int file) { return late(SYS_fdatasync, file); }
