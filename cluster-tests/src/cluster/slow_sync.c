/* A library for LD_PRELOAD that makes fsync and fdatasync take SYNC_MS milliseconds longer. */
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int late(long call, int file) {
    struct timespec left = {SYNC_MS / 1000, SYNC_MS % 1000 * 1000000L};
    while (nanosleep(&left, &left) != 0) {
    }
    return syscall(call, file);
}

int fsync(int file) { return late(SYS_fsync, file); }

int fdatasync(int file) { return late(SYS_fdatasync, file); }
