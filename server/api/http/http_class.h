#ifndef SERVER_API_HTTP_HTTP_CLASS_H
#define SERVER_API_HTTP_HTTP_CLASS_H

/* Decides what kind of client has sent a request, and which limits apply to it. A limit looks at
 * the request's row of the table, and never at the evidence. */

#include "server/api/http/http.h"

/* The evidence about a request. A fact is false until it is known. */
struct request_facts {
    bool from_agent : 1;     /* It has arrived on the server port, which admits only agents. */
    bool for_client : 1;     /* That agent relays it for a client, and this server authorizes it. */
    bool has_token : 1;      /* http_has_own_token */
    bool may_write : 1;      /* Its permissions, even the anonymous token's, allow some write. */
    bool claims_patroni : 1; /* It has the User-Agent of Patroni or its fence, as any client can. */
    bool claims_fence : 1;   /* It has that of the fence. This decides no limit. */
    bool reads_own_keys : 1; /* It reads keys that it may also write, as Patroni does. */
    bool blocks : 1;         /* That read is a blocking query. */
};

enum request_class {
    CLASS_ANONYMOUS,
    CLASS_AUTHENTICATED,
    CLASS_CLAIMED_ANONYMOUS, /* Only the User-Agent says that the request is Patroni's. */
    CLASS_CLAIMED,
    CLASS_PLAUSIBLE_ANONYMOUS, /* It also reads as Patroni does, but no token supports that. */
    CLASS_PLAUSIBLE,
    CLASS_PATRONI,
    CLASS_COUNT,
};

/* docs/reference/limits.md shows these as a table, which a test compares with the code. */
struct class_limits {
    bool anonymous;       /* Its memory is in the part for clients without a credential. */
    unsigned spare_conns; /* For each address, beyond the quotas of connections. */
    bool own_quotas;      /* It has Patroni's request rates, and its quotas of writes and syncs. */
    bool waits;           /* A read waits for memory, and may be closed to free some. */
    bool reads_first;     /* A read has Patroni's queue. */
    bool lists_first;     /* A listing waits for no other client's, and has spare snapshots. */
};
extern const struct class_limits class_limits[CLASS_COUNT];

/* Returns the class that the facts give a request. It depends on nothing else. */
enum request_class request_classify(const struct request_facts *facts);

/* These functions classify the connection's request when evidence arrives. The first takes the
 * NUL-terminated beginning of a request that is not parsed, and the second follows its head. */
void http_classify_unparsed(struct http_conn *conn, const char *head);
void http_classify_head(struct http_conn *conn);
/* Call this once the token has been looked up, and whenever its permissions may have changed.
 * `reads` says that http_read_start has parsed the request. */
void http_classify_caller(struct http_conn *conn, bool reads);

#endif
