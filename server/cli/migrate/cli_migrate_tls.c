/* Checks for the `migrate` command that the new servers have certificates like the old ones'. No
 * endpoint shows a server's certificate or an agent's CAs, so the command compares the certificates
 * that the server ports present. Nothing is sent over these connections. */

#include <openssl/ssl.h>
#include <openssl/x509v3.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "kv/util/decimal.h"
#include "server/cli/migrate/cli_migrate_internal.h"
#include "server/net/port.h"
#include "server/net/stream.h"

enum { CERTIFICATE_TIMEOUT_S = 5 };

/* Returns a socket on which the server expects a TLS handshake, or -1. */
static int certificate_connect(const json_t *member)
{
    const struct timeval timeout = {.tv_sec = CERTIFICATE_TIMEOUT_S};
    const char byte = PORT_BYTE_TLS;
    struct sockaddr_storage address;
    uint64_t port;

    if (!decimal_parse(slice_from_text(migration_text(member, "Tags.port")), UINT16_MAX, &port) ||
        stream_address(migration_text(member, "Addr"), (uint16_t)port, &address) != 0) {
        return -1;
    }
    int fd = socket(address.ss_family, SOCK_STREAM | SOCK_CLOEXEC, 0);

    /* On Linux, the send timeout also limits connect(). */
    if (fd >= 0 && (setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof(timeout)) != 0 ||
                    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof(timeout)) != 0 ||
                    connect(fd, (const struct sockaddr *)&address, sizeof(address)) != 0 ||
                    send(fd, &byte, 1, MSG_NOSIGNAL) != 1)) {
        (void)close(fd); /* Nothing of value was sent. */
        fd = -1;
    }
    return fd;
}

/* Keeps the certificate as soon as it arrives. With TLS 1.2, the handshake fails after that if the
 * server demands a client certificate. */
static int certificate_keep(X509_STORE_CTX *chain, void *context)
{
    X509 **out = context;

    X509_free(*out);
    *out = X509_dup(X509_STORE_CTX_get0_cert(chain));
    return 1;
}

/* Returns the unverified certificate of a member's server port, to be freed with X509_free, or
 * NULL. */
static X509 *certificate_fetch(const json_t *member)
{
    const int fd = certificate_connect(member);
    SSL_CTX *context = SSL_CTX_new(TLS_client_method());
    X509 *certificate = NULL;

    if (fd >= 0 && context != NULL) {
        SSL_CTX_set_cert_verify_callback(context, certificate_keep, (void *)&certificate);
        SSL *ssl = SSL_new(context);

        if (ssl != NULL && SSL_set_fd(ssl, fd) == 1) {
            (void)SSL_connect(ssl); /* Only the certificate matters. */
        }
        SSL_free(ssl);
    }
    SSL_CTX_free(context);
    if (fd >= 0) {
        (void)close(fd); /* Nothing of value was sent. */
    }
    return certificate;
}

/* Returns why an agent that accepts the certificate `old` may reject `new`, or NULL. */
static const char *certificate_objection(X509 *old, X509 *new, const char *server_name)
{
    if (new == NULL) {
        return "its server port presents no certificate";
    }
    const ASN1_OCTET_STRING *there = X509_get0_authority_key_id(old);
    const ASN1_OCTET_STRING *here = X509_get0_authority_key_id(new);

    if (X509_NAME_cmp(X509_get_issuer_name(old), X509_get_issuer_name(new)) != 0 ||
        (there != NULL && here != NULL && ASN1_OCTET_STRING_cmp(there, here) != 0)) {
        return "its certificate has another issuer than that of the present servers";
    }
    if (X509_check_host(old, server_name, 0, 0, NULL) == 1 &&
        X509_check_host(new, server_name, 0, 0, NULL) != 1) {
        return "its certificate lacks the name server.DATACENTER.DOMAIN";
    }
    if (ASN1_TIME_cmp_time_t(X509_get0_notAfter(new), time(NULL)) <= 0) {
        return "its certificate has expired";
    }
    return NULL;
}

static bool is_consul_server(const json_t *member)
{
    return migration_is(member, "Tags.role", "consul") && !migration_is_new_server(member);
}

/* Compares the certificate of the server `present` with that of each live member that `replaces`
 * it. */
static void certificates_compare(struct migration *migration, const json_t *present,
                                 const json_t *members, bool (*replaces)(const json_t *member))
{
    X509 *old = certificate_fetch(present);
    char server_name[512];

    if (old == NULL) {
        migration_object(migration, "certificates",
                         "the server %s uses TLS, but its certificate could not be read from %s, "
                         "port %s",
                         migration_text(present, "Name"), migration_text(present, "Addr"),
                         migration_text(present, "Tags.port"));
        return;
    }
    (void)snprintf(server_name, sizeof(server_name), "server.%s.%s",
                   migration_text(migration->consul_self, "Config.Datacenter"),
                   migration_text(migration->record, "Settings.domain"));
    for (size_t i = 0; i < json_array_size(members); i++) {
        const json_t *member = json_array_get(members, i);

        if (replaces(member) && migration_status(member) == SERF_ALIVE) {
            X509 *new = certificate_fetch(member);
            const char *objection = certificate_objection(old, new, server_name);

            if (objection != NULL) {
                migration_object(migration, "certificates",
                                 "agents that use TLS may reject the server %s: %s",
                                 migration_text(member, "Name"), objection);
            }
            X509_free(new);
        }
    }
    X509_free(old);
}

void migration_check_certificates(struct migration *migration)
{
    const json_t *consul = migration_at(migration->consul_self, "Member");

    if (migration_is(consul, "Tags.use_tls", "1")) {
        certificates_compare(migration, consul, migration->members, migration_is_new_server);
    }
}

void migration_check_certificates_back(struct migration *migration)
{
    for (size_t i = 0; i < json_array_size(migration->members); i++) {
        const json_t *member = json_array_get(migration->members, i);

        if (migration_is_new_server(member) && migration_status(member) == SERF_ALIVE &&
            migration_is(member, "Tags.use_tls", "1")) {
            certificates_compare(migration, member, migration->target_servers, is_consul_server);
            return;
        }
    }
}
