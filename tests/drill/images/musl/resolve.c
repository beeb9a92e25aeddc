/* resolve NAME: print the first address that the C library finds for a name, as a client would before it connects. */
#include <netdb.h>
#include <stdio.h>

int main(int count, char **arguments) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
    char address[64];
    if (count != 2) return 2;
    int error = getaddrinfo(arguments[1], NULL, &hints, &found);
    if (!error) error = getnameinfo(found->ai_addr, found->ai_addrlen, address, sizeof address, NULL, 0, NI_NUMERICHOST);
    if (error) {
        fprintf(stderr, "%s: %s\n", arguments[1], gai_strerror(error));
        return 1;
    }
    puts(address);
    return 0;
}
