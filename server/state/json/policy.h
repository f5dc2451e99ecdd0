#ifndef SERVER_STATE_JSON_POLICY_H
#define SERVER_STATE_JSON_POLICY_H

/* The compiler for ACL policy rules in HCL or JSON, such as key_prefix "service/" { policy =
 * "write" }. */

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"

enum policy_origin {
    POLICY_NEW, /* Two different rules for one name are an error, because one would be lost. */
    /* The policy is in use in Consul and must keep its meaning. Of two blocks for one name, the
     * stronger wins. Of two assignments, the later wins. */
    POLICY_IMPORTED,
};

/* Compiles the untrusted policy `text` and appends its rules to `out` with permissions_put_rule. As
 * in Consul 1.8, unknown resource names are ignored. Returns 0, or -1 with Consul's message in
 * `err`, in which case `out` may contain some of the rules. */
int policy_compile(struct slice text, enum policy_origin origin, struct buffer *out,
                   struct errmsg *err);

#endif
