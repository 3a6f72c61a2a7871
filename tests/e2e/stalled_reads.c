/* Preloaded into a broker to simulate a disk that is busy with a backlog: while the file named by $STALLED_READS_FLAG
   exists, reads of 256 KiB or more wait. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <unistd.h>

static ssize_t (*next)(int, void *, size_t, off64_t);

__attribute__((constructor)) static void find_next(void) {
    next = (ssize_t(*)(int, void *, size_t, off64_t))dlsym(RTLD_NEXT, "pread64");
}

ssize_t pread64(int file, void *buffer, size_t bytes, off64_t offset) {
    const char *flag = getenv("STALLED_READS_FLAG");
    while (bytes >= 256 << 10 && flag != NULL && access(flag, F_OK) == 0)
        usleep(10000);
    return next(file, buffer, bytes, offset);
}
