#ifndef SERVER_NET_PKI_PKI_H
#define SERVER_NET_PKI_PKI_H

/* The certificates of auto_encrypt: CAs, the signing requests of client agents (RFC 2986), and the
 * certificates that servers issue for them. The last section is for a generated site's databases.
 * Certificates, requests and keys are passed as PEM text
 * and are borrowed for the call. Results are appended to the caller's buffers. Functions that
 * return int return 0, or -1 with `err` set.
 *
 * As in Consul, an agent is identified by the URI spiffe://DOMAIN.consul/agent/client/dc/DC/id/NODE
 * in its request and certificate. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"

enum {
    PKI_REQUEST_BYTES_MAX = 8 * 1024, /* Maximum size of an agent's certificate signing request. */
    PKI_ID_BYTES = 3 * 64,            /* Space for 64 bytes in the form "0a:1b:...". */
    PKI_NAME_BYTES = 256,
    PKI_SERVER_DAYS = 365, /* Lifetime of the certificate that a server issues to itself. */
};

/* What the RPC replies say about a certificate. */
struct pki_facts {
    char id[PKI_ID_BYTES];            /* the SHA-1 fingerprint, by which Consul names a CA */
    char key_id[PKI_ID_BYTES];        /* the subject key identifier */
    char issuer_key_id[PKI_ID_BYTES]; /* the authority key identifier; may be empty */
    char serial[PKI_ID_BYTES];
    uint64_t not_before_ms, not_after_ms; /* Unix times */
};

/* Fills `*out`. Returns false if `certificate` is not a certificate. */
bool pki_describe(struct slice certificate, struct pki_facts *out);

/* Returns true if `key` is the private key of `certificate`. Either may be damaged. */
bool pki_pair_matches(struct slice certificate, struct slice key);

/* Creates a self-signed CA for the trust domain `domain`. It expires in ten years. Its validity
 * starts in the distant past, because a CA from a leader whose clock is ahead could otherwise sign
 * only certificates that no server accepts. */
int pki_ca_create(const char *domain, struct buffer *certificate, struct buffer *key,
                  struct errmsg *err);
/* Creates the self-signed CA of a new site, which is valid for twenty years. `id` becomes part of
 * its name. It must be unique, so that one file can hold both CAs while a CA is being replaced. */
int pki_site_ca_create(const char *id, struct buffer *certificate, struct buffer *key,
                       struct errmsg *err);

/* A parsed CA. Parsing costs more than issuing a certificate, so keep it between requests. A zeroed
 * struct holds no CA. */
struct pki_ca {
    bool described; /* The certificate is readable, and `facts` is set. */
    struct pki_facts facts;
    /* The remaining members are private. */
    struct buffer certificate_text, key_text;
    struct x509_st *certificate;
    struct evp_pkey_st *key; /* NULL unless `certificate` is a CA and has this key */
};
/* Makes `ca` hold this certificate and key, which may be damaged or empty. Parses them only if they
 * differ from the previous call's. */
void pki_ca_load(struct pki_ca *ca, struct slice certificate, struct slice key);
/* Returns whether `ca` has its private key, and stays valid for another `seconds`. */
bool pki_ca_can_sign(const struct pki_ca *ca, uint64_t seconds);
/* Frees what `ca` owns, and zeroes it. */
void pki_ca_deinit(struct pki_ca *ca);

/* The names that an agent asks for. */
struct pki_names {
    const char *datacenter, *node;
    char *const *dns; /* DNS names in addition to localhost */
    size_t dns_count;
    char *const *ips; /* IP addresses in addition to 127.0.0.1 and ::1 */
    size_t ip_count;
};
/* Generates a private key and a signing request for it. */
int pki_request_create(const struct pki_names *names, struct buffer *request, struct buffer *key,
                       struct errmsg *err);

/* A signing request that has been verified. */
struct pki_request {
    char datacenter[PKI_NAME_BYTES], node[PKI_NAME_BYTES];
    struct X509_req_st *parsed; /* private */
};
/* Parses an untrusted signing request. It must identify exactly one agent and have an ECDSA key of
 * at least 256 bits or an RSA key of 2048 to 4096 bits. The costly check of its signature is left
 * to pki_issue, so that the caller can authorize the request first. Call pki_request_deinit
 * afterwards, even after a failure. */
int pki_request_parse(struct slice text, struct pki_request *out, struct errmsg *err);
/* Frees what the request owns. */
void pki_request_deinit(struct pki_request *request);

struct pki_issuer {
    const struct pki_ca *ca; /* must be able to sign */
    struct slice domain;     /* the trust domain without ".consul" */
    const char *server_name; /* such as "server.dc1.consul" */
    uint64_t seconds;        /* how long the new certificate is valid */
};
/* Issues a certificate with the request's key, DNS names and IP addresses, and appends the agent's
 * URI to `uri`. Fails if the request's signature is wrong. Also fails if the certificate would be
 * valid for the name of a server of any datacenter, because agents could not tell its holder from a
 * server. */
int pki_issue(const struct pki_issuer *issuer, const struct pki_request *request,
              struct buffer *certificate, struct buffer *uri, struct errmsg *err);

/* Generates a key and a certificate for a server. `ca_key` signs it, and the PEM text `cas` must
 * contain the CA with that key. The certificate is for `server_name`, `address`, and the DNS names
 * and IP addresses of `names`. It is valid from the start of the CA's validity, so that a clock
 * that is ahead does no harm, until PKI_SERVER_DAYS from now. Fails if peers that trust the CA
 * would reject the certificate for any reason other than the time. */
int pki_issue_server(struct slice cas, struct slice ca_key, const char *server_name,
                     const char *address, const struct pki_names *names, struct buffer *certificate,
                     struct buffer *key, struct errmsg *err);

/* --- the database CA, which issues the certificates of PostgreSQL and Patroni --- */

/* Like pki_site_ca_create. If `former` is not NULL, it must be able to sign, and `link` receives a
 * second certificate of the new CA, which `former` has signed. A server that sends it is also
 * accepted by clients that trust only `former`. */
int pki_database_ca_create(const char *id, const struct pki_ca *former, struct buffer *certificate,
                           struct buffer *key, struct buffer *link, struct errmsg *err);
/* Generates a key and a certificate that is valid as long as `ca`, which must be able to sign. It
 * is for localhost and for the DNS names and IP addresses of `names`. `names->node` becomes part of
 * its subject. */
int pki_issue_database(const struct pki_ca *ca, const struct pki_names *names,
                       struct buffer *certificate, struct buffer *key, struct errmsg *err);

#endif
