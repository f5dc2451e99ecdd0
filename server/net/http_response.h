#ifndef SERVER_NET_HTTP_RESPONSE_H
#define SERVER_NET_HTTP_RESPONSE_H

/* The answer that an HTTP client gets, taken from its bytes by llhttp: status, reason, where a
 * redirect leads, and the body, or the end of it. The other side is untrusted: all that is kept has
 * a bound, and what exceeds it is left out. */

#include <llhttp.h>
#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

struct answer {
    llhttp_t parser;
    llhttp_settings_t settings;
    uint64_t received_bytes;
    uint64_t bytes_max;
    uint64_t body_bytes_max;
    struct buffer reason;
    struct buffer body; /* at most twice body_bytes_max: cut when it grows beyond */
    struct buffer field;
    struct buffer location;
    uint64_t index;
    enum { ANSWER_OTHER, ANSWER_LOCATION, ANSWER_INDEX } header; /* whose value comes now */
    bool head_only; /* HEAD was asked: no body follows, whatever the headers say */
    bool head_done;
    bool complete;
};

/* Ready for the answer to one request; a zeroed struct is ready for this call, and one that was in
 * use keeps its memory. The last `body_bytes_max` bytes of the body are kept; after `bytes_max` of
 * the answer it counts as complete. It holds pointers to itself: it may not be moved from here to
 * the last answer_feed. */
void answer_begin(struct answer *answer, bool head_only, uint64_t body_bytes_max,
                  uint64_t bytes_max);
void answer_deinit(struct answer *answer);

/* Takes the next bytes. True when no more are needed: then either answer_has_status, or
 * `*problem` is set to Go's words for what is wrong (static). */
bool answer_feed(struct answer *answer, struct slice bytes, const char **problem);

/* The other side has closed: whether the answer is complete with that. */
bool answer_end(struct answer *answer);

/* The final status is known, and counts from here on, whatever becomes of the body. */
bool answer_has_status(const struct answer *answer);
unsigned answer_status(const struct answer *answer);

/* X-Consul-Index, which a blocking query goes on from; 0: there is none. */
uint64_t answer_index(const struct answer *answer);

/* All three valid until the next call with the answer. */
struct slice answer_reason(const struct answer *answer);
struct slice answer_location(const struct answer *answer); /* empty: none */
struct slice answer_body(const struct answer *answer);
/* For who takes the body in pieces. */
void answer_drop_body(struct answer *answer);

#endif
