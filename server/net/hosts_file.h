#ifndef SERVER_NET_HOSTS_FILE_H
#define SERVER_NET_HOSTS_FILE_H

/* Reads /etc/hosts, in the format of hosts(5). */

#include "kv/util/slice.h"

/* Receives one name of the file and the address on its line. Both are borrowed for the call, and
 * neither is empty. The address has not been validated. */
typedef void hosts_file_visitor(void *context, struct slice address, struct slice name);

/* Calls `visit` for each name and alias in /etc/hosts, in the order of the file. A file that is
 * missing counts as empty. If a read fails, the remaining lines are ignored. */
void hosts_file_read(hosts_file_visitor *visit, void *context);

/* Calls `visit` for each name and alias on one line of the file. */
void hosts_file_parse_line(struct slice line, hosts_file_visitor *visit, void *context);

#endif
