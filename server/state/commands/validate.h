#ifndef SERVER_STATE_COMMANDS_VALIDATE_H
#define SERVER_STATE_COMMANDS_VALIDATE_H

/* Decides which catalog records may enter the state. The same rules apply to the HTTP API,
 * transactions, Proconsul's and Consul's agents, and restores.
 *
 * The rules run before a command is proposed, and never while it is applied. Servers of different
 * versions would otherwise apply the same log differently. The store may therefore contain records
 * that an older version accepted, and readers must tolerate them. Any thread may call these
 * functions. */

#include <jansson.h>
#include <stdbool.h>

#include "kv/catalog/catalog.h"
#include "kv/util/errmsg.h"
#include "kv/util/feature_level.h"

enum {
    /* Maximum size of the text in a node, service or check. It lets an agent send any record in one
     * request, together with its node. */
    VALIDATE_RECORD_BYTES_MAX = 512 * 1024,
    /* Maximum number of checks in one registration. */
    VALIDATE_CHECKS_MAX = 256,
    /* Maximum nesting of a service's Proxy and Connect fields. The RPC protocol must be able to
     * carry them inside a listing. */
    VALIDATE_DEPTH_MAX = 16,
};

enum { VALIDATE_EINVAL = -221 };

/* Validates the catalog records in an encoded command. Returns 0, or VALIDATE_EINVAL with a message
 * for the client in `err`. Malformed commands pass, because the leader rejects them. So do the
 * faults that catalog_register has always rejected, such as invalid service metadata. */
int validate_command(struct slice command, struct errmsg *err);
/* Returns VALIDATE_EINVAL with a message if an agent's catalog write needs a feature level above
 * `level`, and otherwise 0. The leader would refuse the write too. But the agent would take that
 * for an outage and hold back all its writes, whereas it sets aside a single rejected record. */
int validate_feature_level(struct slice command, enum feature_level level, struct errmsg *err);
/* These functions validate one record, and return like validate_command. */
int validate_service(const struct catalog_service *service, struct errmsg *err);
/* Returns the size of a check as it counts toward VALIDATE_RECORD_BYTES_MAX, in bytes. */
size_t validate_check_bytes(const struct catalog_check *check);

/* Validates a record of a backup. Returns 0 if it is valid or is not a decodable catalog record.
 * Otherwise names the record and its first fault in `err`, replaces the content of `repaired` with
 * the record without its invalid fields, and returns VALIDATE_EINVAL. The record is not dropped,
 * because sessions and their locks may depend on it. Sets repaired->failed if memory runs out. */
int validate_restored(enum store_table table, struct slice value, struct buffer *repaired,
                      struct errmsg *err);

/* These functions parse catalog_check.definition and catalog_service.extra. The caller owns the
 * result. They return NULL if the text is empty or invalid, or if memory runs out. */
json_t *validate_parse_definition(struct slice text);
json_t *validate_parse_extra(struct slice text);
/* Returns true if the port of a tagged address is an integer in its shortest decimal form. */
bool validate_port_text(struct slice text);

#endif
