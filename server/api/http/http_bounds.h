#ifndef SERVER_API_HTTP_HTTP_BOUNDS_H
#define SERVER_API_HTTP_HTTP_BOUNDS_H

/* The fixed sizes, counts and times that bound the HTTP server's use of resources. */

#include <stdint.h>

enum {
    HTTP_READ_BYTES = 16 * 1024, /* Size of one socket read and of a pooled read buffer. */
    HTTP_SPARE_BUFFERS_MAX = 64, /* Maximum number of idle read buffers in the pool. */
    /* Maximum request body size for endpoints that set no limit of their own. */
    HTTP_BODY_BYTES_MAX = 1024 * 1024,
    /* A request with a larger body counts against limits.http_max_conns_per_client, even on a
     * connection that is used for blocking queries. */
    HTTP_SMALL_BODY_BYTES = 64 * 1024,
    /* Maximum memory for the values of a parsed JSON body (json_tree_bytes). */
    HTTP_JSON_BYTES_MAX = 16 * 1024 * 1024,
    /* A JSON body that takes more memory than this, including its strings, is parsed only for a
     * caller that passes http_may_send_large. */
    HTTP_JSON_LARGE_BYTES = 1024 * 1024,
    /* A response for a Consul agent is translated in steps of this many bytes. */
    HTTP_CALL_STEP_BYTES = 32 * 1024,
    /* Maximum number of concurrent snapshot uploads. Further requests get a 503. */
    HTTP_ARCHIVES_MAX = 2,
    /* Maximum number of snapshots that are being created or downloaded at the same time. Further
     * requests get a 503. */
    HTTP_SAVES_MAX = 4,
    /* A snapshot upload or download that has been running for less than this time is never aborted
     * for being slow. */
    HTTP_SLOT_GRACE_MS = 30 * 1000,
    /* When the limit on concurrent snapshot transfers is reached and another client wants to start
     * one, a running transfer that is slower than this many bytes per second is aborted to make
     * room. */
    HTTP_SLOT_RATE_BYTES = 64 * 1024,
    /* Maximum amount of pipelined input that is buffered while a request is being handled. */
    HTTP_PIPELINE_BYTES_MAX = 64 * 1024,
    /* Maximum size of an unneeded request body that is read and discarded. A larger one closes the
     * connection. */
    HTTP_DRAIN_BYTES_MAX = 256 * 1024,
    /* Maximum amount of input that is read and discarded after a connection's last response, while
     * waiting for the client to close. */
    HTTP_LINGER_BYTES_MAX = 4 * 1024 * 1024,
    /* The part of a buffer's unused capacity that counts as used. The pages behind it have normally
     * never been touched. */
    HTTP_SLACK_BYTES = 4096,
    /* Maximum size of a response body that is copied into the same buffer as its headers. */
    HTTP_COPY_BYTES_MAX = 16 * 1024,
    /* If the buffer for the path and parameters is no larger than this, it is reused for the next
     * request. */
    HTTP_TEXT_KEEP_BYTES = 512,
    /* Maximum number of listening addresses, for HTTP and HTTPS together. */
    HTTP_LISTENERS_MAX = 16,
    HTTP_TOKENS_MAX = 1024, /* Maximum number of tokens whose permissions are cached. */
    /* Maximum number of ?cached requests whose hashes are remembered, so that a repeated request
     * can be reported as a hit in the X-Cache header. */
    HTTP_CACHED_MAX = 1024,
    /* Time allowed from the first byte of a request to the end of its headers. */
    HTTP_HEADER_TIMEOUT_MS = 10 * 1000,
    /* Time allowed for the client to send each HTTP_RATE_BYTES of a request body. */
    HTTP_BODY_TIMEOUT_MS = 30 * 1000,
    HTTP_IDLE_TIMEOUT_MS = 120 * 1000, /* Time that a connection may stay idle between requests. */
    /* Time allowed for the client to read each HTTP_RATE_BYTES of a response. */
    HTTP_WRITE_TIMEOUT_MS = 30 * 1000,
    /* Time allowed for the client to close after the last response. */
    HTTP_LINGER_TIMEOUT_MS = 2 * 1000,
    /* Transferring this many bytes restarts the body or write timeout. */
    HTTP_RATE_BYTES = 4 * 1024,
    /* Time budget per event loop iteration, in microseconds, for each class of queued reads (enum
     * http_work) but Patroni's, and for encoding long listings. */
    HTTP_ITERATION_US_MAX = 2000,
    /* Time budget per event loop iteration, in microseconds, for parsing and handling new requests,
     * and again for Patroni's queued reads. Further requests wait for a later iteration. */
    HTTP_WORK_US_MAX = 5000,
    /* A blocking query, or one of Patroni's, may read a listing for up to this many microseconds in
     * one go. A listing that takes longer starts again as a stream. */
    HTTP_WHOLE_US_MAX = 10 * 1000,
    /* After a step of at least HTTP_LONG_STEP_MS, listings rest for at most HTTP_REST_MS_MAX. */
    HTTP_LONG_STEP_MS = 15,
    HTTP_REST_MS_MAX = 500,
    /* Maximum size of a listing (a response with many entries, such as a recursive KV read) that is
     * buffered as a whole. A longer one is streamed. */
    HTTP_WHOLE_BYTES_MAX = 1024 * 1024,
    /* Maximum number of store snapshots (read transactions) that listings hold open. Further
     * listings are queued. */
    HTTP_CHUNKS_SNAPSHOTS_MAX = 32,
    HTTP_CHUNKS_SNAPSHOTS_EXTRA = 8, /* Patroni's listings may exceed that limit by this many. */
    /* Maximum number of those snapshots for the calls of Consul agents. The reply to a call is sent
     * only once it is complete, so each holds the whole listing. */
    HTTP_CHUNKS_CALLS_MAX = 4,
    /* A client that reads a streamed listing at fewer bytes per second than this counts as
     * stalled. */
    HTTP_CHUNKS_RATE_BYTES = 1024 * 1024,
    /* A streamed listing holds a store snapshot (read transaction) open. Once its client has
     * stalled for this long, the rest of the listing is buffered in memory so that the snapshot can
     * be closed. */
    HTTP_CHUNKS_STALL_MS = 5000,
    /* A shorter stall time that replaces HTTP_CHUNKS_STALL_MS while other listings are waiting for
     * a store snapshot to become available. */
    HTTP_CHUNKS_WANTED_MS = 1000,
    /* Interval between checks for clients that read a streamed listing too slowly. */
    HTTP_CHUNKS_TICK_MS = 1000,
    /* Reads leave this much of a crowded peer's budget to what cannot wait. Buffering the rest of a
     * listing leaves more, so that a slow client does not stop its peer's other reads. */
    HTTP_READS_SPARE_BYTES = 24 * 1024 * 1024,
    HTTP_CHUNKS_SPARE_BYTES = 32 * 1024 * 1024,
    /* Even a client that reads is closed once that rest has not fitted for this long, or for
     * HTTP_CHUNKS_STALL_MS while other listings are waiting for a snapshot. One that does not read
     * is evicted or times out much sooner. */
    HTTP_CHUNKS_STARVED_MS = 10 * 60 * 1000,
};

/* The limit for a body that is not kept in memory. The free disk space bounds a spooled body. The
 * value can be multiplied by the overhead of chunks without an overflow. */
#define HTTP_BODY_UNLIMITED (UINT64_MAX / 64)

#endif
