// A web server on port 8080 whose one page is the host's name. The httpd of busybox forks for each connection and lets nine wait:
// emulated, it drops connections by itself at fifty a second. By UDP it echoes, with the name over the datagram's start.
#include <netinet/in.h>
#include <poll.h>
#include <string.h>
#include <unistd.h>

enum { MOST = 1024, BYTES = 512 };
static struct pollfd sockets[MOST];
static char requests[MOST][BYTES], page[128] = "HTTP/1.0 200 OK\r\n\r\n";

int main(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(8080)};
    int listener = socket(AF_INET, SOCK_STREAM, 0), echo = socket(AF_INET, SOCK_DGRAM, 0), count = 2;
    char *name = page + strlen(page);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    if (bind(listener, (void *)&address, sizeof address) || listen(listener, MOST) || gethostname(name, 64)) return 1;
    if (bind(echo, (void *)&address, sizeof address)) return 1;
    sockets[0] = (struct pollfd){listener, POLLIN, 0};
    sockets[1] = (struct pollfd){echo, POLLIN, 0};
    while (poll(sockets, count, -1) > 0) {
        for (int at = count - 1; at > 1; at--) {
            if (!sockets[at].revents) continue;
            char *request = requests[at];
            size_t had = strlen(request);
            if (read(sockets[at].fd, request + had, BYTES - 1 - had) > 0 && !strstr(request, "\r\n\r\n")) continue;
            const char *answer = strncmp(request, "GET / ", 6) ? "HTTP/1.0 404 Not Found\r\n\r\n" : page;
            send(sockets[at].fd, answer, strlen(answer), MSG_NOSIGNAL);
            close(sockets[at].fd);
            sockets[at] = sockets[--count];
            memmove(request, requests[count], BYTES);
            memset(requests[count], 0, BYTES);
        }
        if (sockets[1].revents) {
            static char datagram[1 << 16];
            socklen_t size = sizeof address;
            ssize_t bytes = recvfrom(echo, datagram, sizeof datagram, 0, (void *)&address, &size);
            strcpy(datagram, name);
            if (bytes >= 0) sendto(echo, datagram, bytes, 0, (void *)&address, size);
        }
        if (sockets[0].revents && count < MOST) sockets[count++] = (struct pollfd){accept(listener, 0, 0), POLLIN, 0};
    }
    return 1;
}
