#ifndef SERVER_NET_SEARCH_LIST_H
#define SERVER_NET_SEARCH_LIST_H

/* Applies the search list and the option ndots of resolv.conf(5) to a host name. */

#include "kv/util/buffer.h"

/* Appends this machine's settings to `out`, in the format of resolv.conf. They come from the host's
 * own name, /etc/resolv.conf, LOCALDOMAIN and RES_OPTIONS. A file that cannot be read counts as
 * empty. Sets out->failed if memory runs out. */
void search_list_read(struct buffer *out);

/* Appends the names to query for `host`, in the order in which glibc tries them. Each ends with a
 * dot and a NUL, and has not been validated. Borrows `settings` and `host`. Sets out->failed if
 * memory runs out. */
void search_list_expand(struct slice settings, struct slice host, struct buffer *out);

#endif
