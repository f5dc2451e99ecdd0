#ifndef SERVER_STATE_PATRONI_H
#define SERVER_STATE_PATRONI_H

/* Recognizes the keys, sessions and values that Patroni writes. The functions accept any bytes, and
 * their results borrow from their arguments. They allocate nothing, because a failed allocation
 * must not make one server read a value differently from the others. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* A cluster's keys are its prefix followed by one of these. A member key ends with a name. */
#define PATRONI_LEADER SLICE_LITERAL("/leader")
#define PATRONI_MEMBERS SLICE_LITERAL("/members/")

/* Returns true if `key` has the form of a leader key, and then sets `*prefix`. */
bool patroni_leader_key(struct slice key, struct slice *prefix);
/* Finds the next way to read `key` as a member key. There can be several, because names may contain
 * slashes. Start with an empty `*prefix`. Returns false if there is none left. */
bool patroni_member_key_next(struct slice key, struct slice *prefix, struct slice *member);
/* Returns true if the session is named SCOPE-MEMBER, where `prefix` ends with the segments SCOPE
 * or, as with Citus, SCOPE/<digits>. It then sets `*scope`. */
bool patroni_session_matches(struct slice session_name, struct slice prefix, struct slice member,
                             struct slice *scope);
/* Returns true if the conn_url in a member key's value has this host and port. */
bool patroni_member_is_at(struct slice value, struct slice host, uint32_t port);
/* Returns true if a member key's value says that the member is running in a leader's role. */
bool patroni_member_leads(struct slice value);
/* Appends the name under which Patroni registers the service of an ASCII scope. Sets out->failed if
 * memory runs out. */
void patroni_service_name(struct buffer *out, struct slice scope);

#endif
