/* Delays fsync and fdatasync while the file named by STALL_FDATASYNC_FILE
 * exists, and appends a line to "FILE.stalled" for each waiting call.
 *
 * tests/src/shim.rs preloads it into nodes, to prove that no acknowledgement is
 * sent before the disk has completed the write.
 *
 * Each call also lasts SLOW_FDATASYNC_MICROSECONDS longer, if that is set.
 * `quipu-bench postgres` models a slower disk with it. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static void wait_while_held(const char *call) {
    const char *control = getenv("STALL_FDATASYNC_FILE");
    if (control == nullptr || access(control, F_OK) != 0) {
        return;
    }
    char path[4096];
    if (snprintf(path, sizeof path, "%s.stalled", control) < (int)sizeof path) {
        int note = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
        if (note >= 0) {
            char line[64];
            int length = snprintf(line, sizeof line, "%s\n", call);
            if (write(note, line, (size_t)length) != length) { /* the file's existence is enough */ }
            close(note);
        }
    }
    const struct timespec moment = {.tv_sec = 0, .tv_nsec = 1000 * 1000};
    while (access(control, F_OK) == 0) {
        nanosleep(&moment, nullptr);
    }
}

static void add_latency(void) {
    const char *setting = getenv("SLOW_FDATASYNC_MICROSECONDS");
    if (setting == nullptr) {
        return;
    }
    long microseconds = atol(setting);
    struct timespec left = {.tv_sec = microseconds / 1000000, .tv_nsec = microseconds % 1000000 * 1000};
    while (nanosleep(&left, &left) != 0 && errno == EINTR) {
    }
}

/* Calls the C library's own function of this name. */
static int real(const char *name, int file) {
    int (*function)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    if (function == nullptr) {
        errno = ENOSYS;
        return -1;
    }
    return function(file);
}

int fsync(int file) {
    wait_while_held("fsync");
    add_latency();
    return real("fsync", file);
}

int fdatasync(int file) {
    wait_while_held("fdatasync");
    add_latency();
    return real("fdatasync", file);
}
