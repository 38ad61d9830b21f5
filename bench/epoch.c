/* epoch LIST: opens, stats, reads and closes each file that LIST names. Prints the microseconds for one. */
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1e6 + time.tv_nsec / 1e3;
}

int main(int argc, char **argv) {
    static char path[4096], data[1 << 17];
    FILE *list = argc == 2 ? fopen(argv[1], "r") : NULL;
    if (!list) return fputs("usage: epoch LIST\n", stderr), 2;
    long files = 0;
    double begun = now();
    for (; fgets(path, sizeof path, list); files++) {
        struct stat status;
        path[strcspn(path, "\n")] = 0;
        int file = open(path, O_RDONLY);
        if (file < 0 || fstat(file, &status)) return perror(path), 1;
        ssize_t bytes;
        while ((bytes = read(file, data, sizeof data)) > 0) status.st_size -= bytes;
        if (bytes < 0 || status.st_size || close(file)) return perror(path), 1;
    }
    printf("%.1f\n", (now() - begun) / files);
}
