#ifndef SERVER_STATE_JSON_REGISTRATION_REVIEW_H
#define SERVER_STATE_JSON_REGISTRATION_REVIEW_H

/* Finds what the decoders of registrations would drop in silence. They stay lenient, because they
 * also read saved registrations and the records of Consul. */

#include <jansson.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

/* Parses the untrusted body of a request that registers a node, a service or a check. The caller
 * releases the result with json_decref. Returns NULL with a message in `err` if the body is not
 * JSON in UTF-8, gives a field or a check twice, or has a value of another type in a field that the
 * decoders do not check. */
json_t *registration_parse(struct slice body, struct errmsg *err);

#endif
