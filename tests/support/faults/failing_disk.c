/* LD_PRELOAD library that makes one file system fail. FAILING_DISK_FILE holds two int64 values:
 * the device number, and the errno of every change to it. An errno of -1 blocks syncs instead. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

static const volatile struct { int64_t device, error; } healthy, *disk = &healthy;

__attribute__((constructor)) static void open_disk(void) {
    const char *path = getenv("FAILING_DISK_FILE");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *mapping = mmap(NULL, sizeof *disk, PROT_READ, MAP_SHARED, file, 0);
    if (mapping != MAP_FAILED) disk = mapping;
    close(file);
}

static int is_on_disk(int directory, const char *path) {
    struct stat info;
    return !fstatat(directory, path, &info, AT_EMPTY_PATH) && info.st_dev == (dev_t)disk->device &&
           (S_ISREG(info.st_mode) || S_ISDIR(info.st_mode));
}

static int fails(int directory, const char *path) {
    char copy[PATH_MAX];
    int error = disk->error;
    if (error <= 0) return 0;
    snprintf(copy, sizeof copy, "%s", path);
    if (!is_on_disk(directory, *path ? dirname(copy) : path)) return 0;
    errno = error;
    return 1;
}

static int sync_fails(int file) {
    while (disk->error < 0 && is_on_disk(file, "")) usleep(20000);
    return fails(file, "");
}

#define CALL(name, ...) \
    static __typeof__(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name); \
    return real(__VA_ARGS__)
#define WRAP(type, name, parameters, condition, ...) \
    type name parameters { \
        if (condition) return -1; \
        CALL(name, __VA_ARGS__); \
    }
#define FAILS(path) fails(AT_FDCWD, path)
typedef const char *text;

WRAP(ssize_t, write, (int f, const void *b, size_t n), fails(f, ""), f, b, n)
WRAP(ssize_t, pwrite64, (int f, const void *b, size_t n, off64_t o), fails(f, ""), f, b, n, o)
WRAP(int, ftruncate64, (int f, off64_t n), fails(f, ""), f, n)
WRAP(int, fsync, (int f), sync_fails(f), f)
WRAP(int, fdatasync, (int f), sync_fails(f), f)
WRAP(int, chmod, (text p, mode_t m), FAILS(p), p, m)
WRAP(int, mkdir, (text p, mode_t m), access(p, F_OK) && FAILS(p), p, m)
WRAP(int, rmdir, (text p), FAILS(p), p)
WRAP(int, unlink, (text p), FAILS(p), p)
WRAP(int, unlinkat, (int d, text p, int f), fails(d, p), d, p, f)
WRAP(int, rename, (text o, text p), FAILS(p), o, p)
WRAP(int, link, (text o, text p), FAILS(p), o, p)
WRAP(int, symlink, (text o, text p), FAILS(p), o, p)
WRAP(int, bind, (int f, __CONST_SOCKADDR_ARG a, socklen_t n),
     a.__sockaddr__->sa_family == AF_UNIX && FAILS(a.__sockaddr_un__->sun_path), f, a, n)

int open64(text path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = va_arg(arguments, mode_t);
    va_end(arguments);
    /* After an I/O error, an existing file still opens. */
    int is_change = disk->error == EROFS ? flags & O_ACCMODE : flags & O_TRUNC;
    if ((is_change || (flags & O_CREAT && access(path, F_OK))) && FAILS(path)) return -1;
    CALL(open64, path, flags, mode);
}
