#ifndef SERVER_STATE_JSON_POLICY_H
#define SERVER_STATE_JSON_POLICY_H

/* The compiler for ACL policy rules in HCL or JSON, such as key_prefix "service/" { policy =
 * "write" }. */

#include <jansson.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"

enum { POLICY_WARNINGS_MAX = 20 }; /* Further warnings about one policy are omitted. */

enum policy_origin {
    /* An unknown resource and two different rules for one name are errors, because a rule would be
     * lost. */
    POLICY_NEW,
    /* The policy is in use in Consul and must keep its meaning. Of two blocks for one name, the
     * stronger wins. Of two assignments, the later wins. Unknown resources are ignored. */
    POLICY_IMPORTED,
};

/* Compiles the untrusted policy `text` and appends its rules to `out` with permissions_put_rule.
 * Unless the JSON array `warnings` is NULL, it receives a sentence for each rule that cannot apply
 * as it is written. Returns 0, or -1 with a message in `err`, in which case `out` may contain some
 * of the rules. */
int policy_compile(struct slice text, enum policy_origin origin, struct buffer *out,
                   json_t *warnings, struct errmsg *err);

#endif
