// Stands between a process and its resolver. Loaded with LD_PRELOAD; see resolver.rs.
//
// While the file RHUMB_DRILL_RESOLVER exists, each lookup of a name fails, and adds a byte to the file.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdlib.h>
#include <unistd.h>

// What glibc waits for a server that does not respond: two attempts of five seconds.
#define TIMEOUT_SECONDS 10

static int is_name(const char *host) {
    struct in6_addr address;
    return host && !inet_pton(AF_INET, host, &address) && !inet_pton(AF_INET6, host, &address);
}

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    const char *path = getenv("RHUMB_DRILL_RESOLVER");
    int outage = path && is_name(host) ? open(path, O_RDWR | O_APPEND | O_CLOEXEC) : -1;
    if (outage < 0) {
        __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
        return real(host, service, hints, found);
    }
    char how = 0;
    int hangs = read(outage, &how, 1) == 1 && write(outage, ".", 1) == 1 && how == 'h';
    close(outage);
    if (hangs) sleep(TIMEOUT_SECONDS);
    return hangs ? EAI_AGAIN : EAI_NONAME;
}
