/* Validates addresses, expands address templates, and finds the address to advertise. */

#include <arpa/inet.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/config/config_internal.h"
#include "server/config/template.h"

bool config_is_ip(const char *text)
{
    struct in6_addr address;

    return inet_pton(AF_INET, text, &address) == 1 || inet_pton(AF_INET6, text, &address) == 1;
}

bool config_is_any_ip(const char *text)
{
    struct in6_addr address;

    return strcmp(text, "0.0.0.0") == 0 || strcmp(text, "[::]") == 0 ||
           (inet_pton(AF_INET6, text, &address) == 1 && IN6_IS_ADDR_UNSPECIFIED(&address));
}

/* Replaces each run of white space with one space, and removes it at both ends. A template that
 * finds no address leaves such spaces behind. */
static void squeeze_spaces(char *text)
{
    char *out = text, *rest = NULL;

    for (const char *word = strtok_r(text, " \t\r\n", &rest); word != NULL;
         word = strtok_r(NULL, " \t\r\n", &rest)) {
        const size_t size = strlen(word);

        if (out > text) {
            *out++ = ' ';
        }
        memmove(out, word, size);
        out += size;
    }
    *out = '\0';
}

char *config_address_expand(const char *key, const char *text, struct errmsg *err)
{
    /* Only programs on this host use these addresses. Sites give them a link-local address on a
     * dummy interface, so that containers can reach the agent. */
    const bool is_local = strcmp(key, "client_addr") == 0 || strcmp(key, "recursors") == 0 ||
                          strncmp(key, "addresses.", 10) == 0;
    struct errmsg cause = {"out of memory"};
    struct interfaces all = {0};
    struct buffer out = {0};
    char *result = NULL;

    if (strstr(text, "{{") == NULL) {
        result = strdup(text);
    } else if (interfaces_read(&all, &cause) == 0 &&
               template_expand(text, &all, is_local, &out, &cause) == 0) {
        buffer_append_char(&out, '\0');
        result = out.failed ? NULL : strdup(out.data);
        if (result != NULL) {
            squeeze_spaces(result);
        }
    }
    if (result == NULL) {
        (void)errmsg_set(err, -1, "%s: cannot expand \"%.200s\": %.200s", key, text, cause.text);
    }
    free(all.items);
    buffer_deinit(&out);
    return result;
}

/* Returns the space-separated addresses in `networks` of the interfaces that are up. */
static char *addresses_in(const char *networks, struct errmsg *err)
{
    char text[256];

    (void)snprintf(text, sizeof(text),
                   "{{ GetAllInterfaces | include `flags` `up` | exclude `flags` `loopback` | "
                   "include `network` `%s` | join `address` ` ` }}",
                   networks);
    return config_address_expand("advertise_addr", text, err);
}

char *config_address_default(bool ipv6, struct errmsg *err)
{
    const char *kind = ipv6 ? "public IPv6" : "private IPv4";
    char *found = addresses_in(
        ipv6 ? "2000::/3" : "10.0.0.0/8|100.64.0.0/10|172.16.0.0/12|192.168.0.0/16", err);

    if (ipv6 && found != NULL && found[0] == '\0') {
        free(found);
        found = addresses_in("fc00::/7", err);
        kind = "global or unique local IPv6";
    }
    if (found != NULL && (found[0] == '\0' || strchr(found, ' ') != NULL)) {
        (void)errmsg_set(err, -1,
                         "%s %s address%s found. Please configure one with 'bind' and/or "
                         "'advertise'.",
                         found[0] == '\0' ? "No" : "Multiple", kind, found[0] == '\0' ? "" : "es");
        free(found);
        return NULL;
    }
    return found;
}
