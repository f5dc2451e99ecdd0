#ifndef SERVER_API_HTTP_HTTP_TIMEOUTS_H
#define SERVER_API_HTTP_HTTP_TIMEOUTS_H

/* The timeouts of a connection in milliseconds. The settings in http_limits apply to the clients of
 * the HTTP ports. Other agents always get the defaults. */

#include "server/api/http/http_internal.h"

static inline uint32_t http_limit_or(const struct http_conn *conn, uint32_t set, uint32_t otherwise)
{
    return set != 0 && conn->agent == NULL && conn->call == NULL ? set : otherwise;
}

static inline uint32_t http_header_ms(const struct http_conn *conn)
{
    return http_limit_or(conn, conn->http->options.limits.header_ms, HTTP_HEADER_TIMEOUT_MS);
}

static inline uint32_t http_body_ms(const struct http_conn *conn)
{
    return http_limit_or(conn, conn->http->options.limits.body_ms, HTTP_BODY_TIMEOUT_MS);
}

static inline uint32_t http_write_ms(const struct http_conn *conn)
{
    return http_limit_or(conn, conn->http->options.limits.write_ms, HTTP_WRITE_TIMEOUT_MS);
}

static inline uint32_t http_idle_ms(const struct http_conn *conn)
{
    return http_limit_or(conn, conn->http->options.limits.idle_ms, HTTP_IDLE_TIMEOUT_MS);
}

#endif
