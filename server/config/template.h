#ifndef SERVER_CONFIG_TEMPLATE_H
#define SERVER_CONFIG_TEMPLATE_H

/* Address templates such as {{ GetPrivateInterfaces | include "name" "^eth" | attr "address" }}.
 * The syntax is that of Go's text/template without variables and control structures. The functions
 * are those of go-sockaddr. */

#include "server/config/interfaces.h"

enum {
    TEMPLATE_BYTES_MAX = 4096,        /* Maximum length of a setting with address templates. */
    TEMPLATE_RESULT_BYTES_MAX = 8192, /* Maximum length of the result of address templates. */
    TEMPLATE_DEPTH_MAX = 8,           /* Maximum nesting of parentheses in an address template. */
};

/* Appends `text` to `out`, with each template replaced by its result for the addresses in `all`. A
 * template that finds no address yields no text. A link-local address is used only if a filter
 * selects it by value, or if it is an IPv4 address and `is_local` is set. `is_local` is for
 * addresses that no other host has to reach. Borrows all arguments. Returns 0, or -1 with `err` set
 * and partial output. */
int template_expand(const char *text, const struct interfaces *all, bool is_local,
                    struct buffer *out, struct errmsg *err);

#endif
