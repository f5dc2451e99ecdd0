/* Creates and checks the CAs, signing requests and certificates of auto_encrypt, and those of
 * a generated site. */

#include "server/net/pki/pki.h"

#include <ctype.h>
#include <limits.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <stdio.h>
#include <time.h>

#include "kv/util/percent.h"
#include "server/net/pki/certificate.h"

#define URI_SCHEME "spiffe://"
#define URI_DATACENTER "/agent/client/dc/"
#define URI_NODE "/id/"

enum { PKI_CA_SECONDS = 3650 * 24 * 3600, PKI_PEM_BYTES_MAX = 64 * 1024 };

static int pki_fail(struct errmsg *err, const char *what)
{
    const char *reason = ERR_reason_error_string(ERR_peek_error());

    ERR_clear_error();
    return errmsg_set(err, -1, "%s: %s", what, reason != NULL ? reason : "out of memory");
}

/* --- PEM --- */

/* Passed to OpenSSL as the passphrase, so that an encrypted key fails instead of causing a prompt
 * on the terminal. */
static char no_passphrase[] = "";

static BIO *pem_open(struct slice text)
{
    return text.size > 0 && text.size <= PKI_PEM_BYTES_MAX
               ? BIO_new_mem_buf(text.data, (int)text.size)
               : NULL;
}

static X509 *pem_read_certificate(struct slice text)
{
    BIO *in = pem_open(text);
    X509 *certificate = in == NULL ? NULL : PEM_read_bio_X509(in, NULL, NULL, no_passphrase);

    BIO_free(in);
    return certificate;
}

static EVP_PKEY *pem_read_key(struct slice text)
{
    BIO *in = pem_open(text);
    EVP_PKEY *key = in == NULL ? NULL : PEM_read_bio_PrivateKey(in, NULL, NULL, no_passphrase);

    BIO_free(in);
    return key;
}

/* Appends the one of `certificate`, `request` and `key` that is not NULL. */
static bool pem_write(struct buffer *out, X509 *certificate, X509_REQ *request, EVP_PKEY *key)
{
    BIO *pem = BIO_new(BIO_s_mem());
    char *text = NULL;
    const bool written =
        pem != NULL &&
        (certificate != NULL ? PEM_write_bio_X509(pem, certificate)
         : request != NULL
             ? PEM_write_bio_X509_REQ(pem, request)
             : PEM_write_bio_PrivateKey_traditional(pem, key, NULL, NULL, 0, NULL, NULL)) == 1;

    if (written) {
        const long size = BIO_get_mem_data(pem, &text);

        buffer_append(out, text, (size_t)size);
    }
    BIO_free(pem);
    return written && !out->failed;
}

/* --- certificates and CAs --- */

static struct slice string_slice(const ASN1_STRING *string)
{
    return string == NULL ? SLICE_EMPTY
                          : slice_from((const char *)ASN1_STRING_get0_data(string),
                                       (size_t)ASN1_STRING_length(string));
}

static void format_id(struct slice bytes, char out[PKI_ID_BYTES])
{
    out[0] = '\0';
    for (size_t i = 0, at = 0; i < bytes.size && i < PKI_ID_BYTES / 3; i++) {
        at += (size_t)snprintf(out + at, PKI_ID_BYTES - at, "%s%02x", i > 0 ? ":" : "",
                               (unsigned char)bytes.data[i]);
    }
}

static uint64_t unix_ms(const ASN1_TIME *time)
{
    struct tm fields;
    const time_t seconds = ASN1_TIME_to_tm(time, &fields) == 1 ? timegm(&fields) : 0;

    return seconds > 0 ? (uint64_t)seconds * 1000 : 0;
}

/* Like pki_describe. Accepts NULL. */
static bool certificate_describe(X509 *parsed, struct pki_facts *out)
{
    unsigned char digest[EVP_MAX_MD_SIZE];
    unsigned size = 0;
    const bool good = parsed != NULL && X509_digest(parsed, EVP_sha1(), digest, &size) == 1;

    if (good) {
        format_id(slice_from((const char *)digest, size), out->id);
        format_id(string_slice(X509_get0_subject_key_id(parsed)), out->key_id);
        format_id(string_slice(X509_get0_authority_key_id(parsed)), out->issuer_key_id);
        format_id(string_slice(X509_get0_serialNumber(parsed)), out->serial);
        out->not_before_ms = unix_ms(X509_get0_notBefore(parsed));
        out->not_after_ms = unix_ms(X509_get0_notAfter(parsed));
    }
    ERR_clear_error();
    return good;
}

bool pki_describe(struct slice certificate, struct pki_facts *out)
{
    X509 *parsed = pem_read_certificate(certificate);
    const bool good = certificate_describe(parsed, out);

    X509_free(parsed);
    return good;
}

bool pki_pair_matches(struct slice certificate, struct slice key)
{
    X509 *parsed = pem_read_certificate(certificate);
    EVP_PKEY *pair = pem_read_key(key);
    const bool matches =
        parsed != NULL && pair != NULL && X509_check_private_key(parsed, pair) == 1;

    X509_free(parsed);
    EVP_PKEY_free(pair);
    ERR_clear_error();
    return matches;
}

int pki_ca_create(const char *domain, struct buffer *certificate, struct buffer *key,
                  struct errmsg *err)
{
    char name[PKI_NAME_BYTES], uri[PKI_NAME_BYTES];

    (void)snprintf(name, sizeof(name), "Proconsul agent CA %.64s", domain);
    (void)snprintf(uri, sizeof(uri), "URI:" URI_SCHEME "%.64s.consul", domain);
    EVP_PKEY *pair = certificate_key_new();
    X509 *made = certificate_new(pair, NULL, name, PKI_CA_SECONDS);
    const bool good =
        made != NULL && certificate_mark_ca(made) &&
        ASN1_TIME_set_string_X509(X509_getm_notBefore(made), "20000101000000Z") == 1 &&
        certificate_extend(made, NID_subject_alt_name, uri) &&
        X509_sign(made, pair, EVP_sha256()) > 0 && pem_write(certificate, made, NULL, NULL) &&
        pem_write(key, NULL, NULL, pair);

    X509_free(made);
    EVP_PKEY_free(pair);
    return good ? 0 : pki_fail(err, "cannot create a CA");
}

/* Appends the certificate of a generated CA that has the key `pair`. It is self-signed if `issuer`
 * is NULL. */
static bool site_ca_write(struct buffer *out, EVP_PKEY *pair, const char *name,
                          const struct pki_ca *issuer)
{
    X509 *made = certificate_new(pair, issuer != NULL ? issuer->certificate : NULL, name,
                                 2 * PKI_CA_SECONDS);
    /* The CA is valid from a day ago, because this machine's clock may be ahead of the hosts'. */
    const bool good = made != NULL && certificate_mark_ca(made) &&
                      X509_time_adj_ex(X509_getm_notBefore(made), -1, 0, NULL) != NULL &&
                      X509_sign(made, issuer != NULL ? issuer->key : pair, EVP_sha256()) > 0 &&
                      pem_write(out, made, NULL, NULL);

    X509_free(made);
    return good;
}

int pki_site_ca_create(const char *id, struct buffer *certificate, struct buffer *key,
                       struct errmsg *err)
{
    char name[PKI_NAME_BYTES];

    (void)snprintf(name, sizeof(name), "Proconsul site CA %.64s", id);
    EVP_PKEY *pair = certificate_key_new();
    const bool good =
        site_ca_write(certificate, pair, name, NULL) && pem_write(key, NULL, NULL, pair);

    EVP_PKEY_free(pair);
    return good ? 0 : pki_fail(err, "cannot create a CA");
}

void pki_ca_load(struct pki_ca *ca, struct slice certificate, struct slice key)
{
    /* A CA that cannot sign is parsed again, because a lack of memory may have been the cause. */
    if (ca->described && (ca->key != NULL || key.size == 0) &&
        slice_equal(buffer_slice(&ca->certificate_text), certificate) &&
        slice_equal(buffer_slice(&ca->key_text), key)) {
        return;
    }
    pki_ca_deinit(ca);
    buffer_append_slice(&ca->certificate_text, certificate);
    buffer_append_slice(&ca->key_text, key);
    ca->certificate = pem_read_certificate(certificate);
    ca->described = certificate_describe(ca->certificate, &ca->facts);
    EVP_PKEY *pair = pem_read_key(key);

    if (ca->described && pair != NULL && X509_check_ca(ca->certificate) == 1 &&
        X509_check_private_key(ca->certificate, pair) == 1) {
        ca->key = pair;
    } else {
        EVP_PKEY_free(pair);
    }
    ERR_clear_error();
}

bool pki_ca_can_sign(const struct pki_ca *ca, uint64_t seconds)
{
    return ca->key != NULL && ca->facts.not_after_ms / 1000 > (uint64_t)time(NULL) + seconds;
}

void pki_ca_deinit(struct pki_ca *ca)
{
    buffer_deinit(&ca->certificate_text);
    buffer_deinit(&ca->key_text);
    X509_free(ca->certificate);
    EVP_PKEY_free(ca->key);
    *ca = (struct pki_ca){0};
}

/* --- an agent's URI --- */

static void uri_put(struct buffer *out, struct slice domain, const char *datacenter,
                    const char *node)
{
    buffer_printf(out, URI_SCHEME "%.*s.consul" URI_DATACENTER, (int)domain.size, domain.data);
    percent_encode(out, slice_from_text(datacenter), PERCENT_UNRESERVED);
    buffer_append_text(out, URI_NODE);
    percent_encode(out, slice_from_text(node), PERCENT_UNRESERVED);
}

/* Reads `prefix` and the following path segment, which is decoded into `out`. Returns false if the
 * prefix is missing, or the segment is empty, malformed or too long. */
static bool uri_read(struct reader *it, const char *prefix, char out[PKI_NAME_BYTES])
{
    struct buffer name = {0};

    it->failed |= !slice_equal(reader_bytes(it, strlen(prefix)), slice_from_text(prefix));
    const size_t left = (size_t)(it->end - it->at);
    const char *slash = memchr(it->at, '/', left);
    const struct slice segment = reader_bytes(it, slash == NULL ? left : (size_t)(slash - it->at));
    bool valid = percent_decode_append(&name, segment, PERCENT_PLUS_IS_LITERAL) && name.size > 0;

    for (size_t i = 0; valid && i < name.size; i++) {
        valid = (unsigned char)name.data[i] >= ' ';
    }
    valid = valid && slice_copy_text(buffer_slice(&name), out, PKI_NAME_BYTES);
    buffer_deinit(&name);
    return valid;
}

/* --- signing requests --- */

/* Adds a DNS name or URI to `names`. The text does not pass through OpenSSL's configuration syntax,
 * in which a comma would start another name. */
static bool names_add(GENERAL_NAMES *names, int type, const char *text)
{
    GENERAL_NAME *name = a2i_GENERAL_NAME(NULL, NULL, NULL, type, text, 0);

    if (name == NULL || sk_GENERAL_NAME_push(names, name) <= 0) {
        GENERAL_NAME_free(name);
        return false;
    }
    return true;
}

static bool names_add_agent(GENERAL_NAMES *names, struct slice domain, const char *datacenter,
                            const char *node)
{
    struct buffer uri = {0};

    uri_put(&uri, domain, datacenter, node);
    buffer_append_char(&uri, '\0');
    const bool added = !uri.failed && names_add(names, GEN_URI, uri.data);

    buffer_deinit(&uri);
    return added;
}

/* Adds the names that every agent has, and those that it is configured to have. */
static bool names_add_host(GENERAL_NAMES *list, const struct pki_names *names)
{
    bool good = names_add(list, GEN_DNS, "localhost") && names_add(list, GEN_IPADD, "127.0.0.1") &&
                names_add(list, GEN_IPADD, "::1");

    for (size_t i = 0; good && i < names->dns_count; i++) {
        good = names_add(list, GEN_DNS, names->dns[i]);
    }
    for (size_t i = 0; good && i < names->ip_count; i++) {
        good = names_add(list, GEN_IPADD, names->ips[i]);
    }
    return good;
}

int pki_request_create(const struct pki_names *names, struct buffer *request, struct buffer *key,
                       struct errmsg *err)
{
    EVP_PKEY *pair = certificate_key_new();
    X509_REQ *made = X509_REQ_new();
    GENERAL_NAMES *list = GENERAL_NAMES_new();
    STACK_OF(X509_EXTENSION) *extensions = NULL;
    /* An agent does not know the trust domain yet. The server fills it in. */
    bool good = pair != NULL && made != NULL && list != NULL &&
                names_add_agent(list, SLICE_LITERAL("unknown"), names->datacenter, names->node) &&
                names_add_host(list, names);

    good = good && X509V3_add1_i2d(&extensions, NID_subject_alt_name, list, 0, 0) == 1 &&
           X509_REQ_add_extensions(made, extensions) == 1 && X509_REQ_set_pubkey(made, pair) == 1 &&
           X509_REQ_sign(made, pair, EVP_sha256()) > 0 && pem_write(request, NULL, made, NULL) &&
           pem_write(key, NULL, NULL, pair);
    sk_X509_EXTENSION_pop_free(extensions, X509_EXTENSION_free);
    GENERAL_NAMES_free(list);
    X509_REQ_free(made);
    EVP_PKEY_free(pair);
    return good ? 0 : pki_fail(err, "cannot create a certificate signing request");
}

/* Returns the owned list of the names that the request asks for, or NULL if it has none. */
static GENERAL_NAMES *request_names(X509_REQ *request)
{
    STACK_OF(X509_EXTENSION) *extensions = X509_REQ_get_extensions(request);
    GENERAL_NAMES *names = X509V3_get_d2i(extensions, NID_subject_alt_name, NULL, NULL);

    sk_X509_EXTENSION_pop_free(extensions, X509_EXTENSION_free);
    return names;
}

static bool request_identify(struct pki_request *request)
{
    GENERAL_NAMES *names = request_names(request->parsed);
    char domain[PKI_NAME_BYTES];
    unsigned uris = 0;
    bool good = false;

    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);

        if (name->type == GEN_URI) {
            struct reader it = reader_from(string_slice(name->d.uniformResourceIdentifier));

            good = ++uris == 1 && uri_read(&it, URI_SCHEME, domain) &&
                   uri_read(&it, URI_DATACENTER, request->datacenter) &&
                   uri_read(&it, URI_NODE, request->node) && reader_done(&it);
        }
    }
    GENERAL_NAMES_free(names);
    return good;
}

/* The upper limit for RSA bounds the time that verifying a signature takes on the event loop. */
static bool key_is_acceptable(const EVP_PKEY *key)
{
    const int bits = EVP_PKEY_get_bits(key);

    return EVP_PKEY_is_a(key, "EC") ? bits >= 256 && bits <= 521
                                    : EVP_PKEY_is_a(key, "RSA") && bits >= 2048 && bits <= 4096;
}

int pki_request_parse(struct slice text, struct pki_request *out, struct errmsg *err)
{
    BIO *in = text.size <= PKI_REQUEST_BYTES_MAX ? pem_open(text) : NULL;

    out->parsed = in == NULL ? NULL : PEM_read_bio_X509_REQ(in, NULL, NULL, no_passphrase);
    BIO_free(in);
    EVP_PKEY *key = out->parsed == NULL ? NULL : X509_REQ_get0_pubkey(out->parsed);
    const char *problem =
        key == NULL               ? "it is too large or not in PEM format"
        : !key_is_acceptable(key) ? "its key must be ECDSA, or RSA with 2048 to 4096 bits"
        : !request_identify(out)  ? "it must have exactly one URI, which must name a client agent; "
                                    "Proconsul has no service mesh"
                                  : NULL;

    ERR_clear_error();
    return problem == NULL
               ? 0
               : errmsg_set(err, -1, "invalid certificate signing request: %s", problem);
}

void pki_request_deinit(struct pki_request *request)
{
    X509_REQ_free(request->parsed);
    request->parsed = NULL;
}

/* --- issuing --- */

/* Returns whether a certificate for `name` could pass for a server of this or another datacenter.
 * That is so for server.DC.DOMAIN, and for a wildcard in place of "server" in `server_name`. */
static bool name_is_reserved(struct slice name, const char *server_name)
{
    const char *parent = strchr(server_name, '.');
    const struct slice domain = slice_from_text(strchr(parent + 1, '.'));

    while (name.size > 0 && name.data[name.size - 1] == '.') {
        name.size--; /* Go ignores a final dot when it matches names. */
    }
    const char *dot = memchr(name.data, '.', name.size);

    if (dot == NULL || name.size < domain.size) {
        return false;
    }
    const struct slice label = slice_from(name.data, (size_t)(dot - name.data));

    return memchr(label.data, '*', label.size) != NULL
               ? slice_equal_nocase(slice_from(dot, name.size - label.size),
                                    slice_from_text(parent))
               : slice_equal_nocase(label, SLICE_LITERAL("server")) &&
                     slice_equal_nocase(
                         slice_from(name.data + name.size - domain.size, domain.size), domain);
}

/* Gives the certificate the request's DNS names and IP addresses, and the agent's URI. */
static int issue_names(const struct pki_issuer *issuer, const struct pki_request *request,
                       X509 *made, struct errmsg *err)
{
    GENERAL_NAMES *names = request_names(request->parsed);
    int rc = 0;

    for (int i = sk_GENERAL_NAME_num(names) - 1; rc == 0 && i >= 0; i--) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);

        if (name->type != GEN_DNS && name->type != GEN_IPADD) {
            GENERAL_NAME_free(sk_GENERAL_NAME_delete(names, i));
        } else if (name->type == GEN_DNS &&
                   name_is_reserved(string_slice(name->d.dNSName), issuer->server_name)) {
            rc = errmsg_set(err, -1,
                            "a client agent cannot have a certificate for a server's name such as "
                            "%.200s; remove it from auto_encrypt.dns_san",
                            issuer->server_name);
        }
    }
    if (rc == 0 &&
        (names == NULL ||
         !names_add_agent(names, issuer->domain, request->datacenter, request->node) ||
         X509_add1_ext_i2d(made, NID_subject_alt_name, names, 0, X509V3_ADD_DEFAULT) != 1)) {
        rc = pki_fail(err, "cannot add the names to the certificate");
    }
    GENERAL_NAMES_free(names);
    return rc;
}

int pki_issue(const struct pki_issuer *issuer, const struct pki_request *request,
              struct buffer *certificate, struct buffer *uri, struct errmsg *err)
{
    if (X509_REQ_verify(request->parsed, X509_REQ_get0_pubkey(request->parsed)) != 1) {
        ERR_clear_error();
        return errmsg_set(err, -1, "invalid certificate signing request: its signature is wrong");
    }
    char name[PKI_NAME_BYTES + 8];

    /* Old TLS clients match host names against the common name. The space keeps it from being one.
     * Bytes outside ASCII are replaced, because cutting the name could leave invalid UTF-8. */
    (void)snprintf(name, sizeof(name), "agent %s", request->node);
    for (char *at = name; *at != '\0'; at++) {
        *at = isprint((unsigned char)*at) && *at != '*' ? *at : '-';
    }
    X509 *made = certificate_new(X509_REQ_get0_pubkey(request->parsed), issuer->ca->certificate,
                                 name, issuer->seconds);
    int rc = made != NULL && certificate_mark_leaf(made, true)
                 ? issue_names(issuer, request, made, err)
                 : pki_fail(err, "cannot create the certificate");

    if (rc == 0 && (X509_sign(made, issuer->ca->key, EVP_sha256()) <= 0 ||
                    !pem_write(certificate, made, NULL, NULL))) {
        rc = pki_fail(err, "cannot sign the certificate");
    }
    uri_put(uri, issuer->domain, request->datacenter, request->node);
    X509_free(made);
    return rc;
}

/* --- a server's own certificate --- */

/* Returns the owned CA in `cas` that has `key`, or NULL. If a CA was signed again to extend it, the
 * version that expires last is taken. */
static X509 *ca_find(struct slice cas, const EVP_PKEY *key)
{
    BIO *in = cas.size > 0 && cas.size <= INT_MAX ? BIO_new_mem_buf(cas.data, (int)cas.size) : NULL;
    X509 *found = NULL;

    for (X509 *ca; in != NULL && (ca = PEM_read_bio_X509(in, NULL, NULL, no_passphrase)) != NULL;) {
        if (X509_check_private_key(ca, key) == 1 &&
            (found == NULL ||
             ASN1_TIME_compare(X509_get0_notAfter(ca), X509_get0_notAfter(found)) > 0)) {
            X509_free(found);
            found = ca;
        } else {
            X509_free(ca);
        }
    }
    BIO_free(in);
    ERR_clear_error();
    return found;
}

/* Checks the certificate as a peer would, which finds a CA that may not sign it. */
static int server_verify(X509 *made, X509 *ca, struct errmsg *err)
{
    X509_STORE *store = X509_STORE_new();
    X509_STORE_CTX *chain = X509_STORE_CTX_new();
    int rc = 0;

    if (store == NULL || chain == NULL || X509_STORE_add_cert(store, ca) != 1 ||
        X509_STORE_set_flags(store, X509_V_FLAG_PARTIAL_CHAIN | X509_V_FLAG_NO_CHECK_TIME) != 1 ||
        X509_STORE_CTX_init(chain, store, made, NULL) != 1) {
        rc = pki_fail(err, "cannot verify the certificate");
    } else if (X509_verify_cert(chain) != 1) {
        rc = errmsg_set(err, -1, "the CA cannot issue this server's certificate: %s",
                        X509_verify_cert_error_string(X509_STORE_CTX_get_error(chain)));
    }
    X509_STORE_CTX_free(chain);
    X509_STORE_free(store);
    return rc;
}

int pki_issue_server(struct slice cas, struct slice ca_key, const char *server_name,
                     const char *address, const struct pki_names *names, struct buffer *certificate,
                     struct buffer *key, struct errmsg *err)
{
    EVP_PKEY *signer = pem_read_key(ca_key);
    X509 *ca = signer == NULL ? NULL : ca_find(cas, signer);

    if (ca == NULL) {
        const char *problem = signer == NULL ? "it is not an unencrypted private key in PEM format"
                                             : "no certificate in ca_file or ca_path has this key";

        EVP_PKEY_free(signer);
        ERR_clear_error();
        return errmsg_set(err, -1, "%s", problem);
    }
    EVP_PKEY *pair = certificate_key_new();
    X509 *made = certificate_new(pair, ca, server_name, PKI_SERVER_DAYS * UINT64_C(24) * 3600);
    GENERAL_NAMES *list = GENERAL_NAMES_new();
    const bool good =
        made != NULL && list != NULL && certificate_mark_leaf(made, true) &&
        X509_set1_notBefore(made, X509_get0_notBefore(ca)) == 1 &&
        names_add(list, GEN_DNS, server_name) && names_add(list, GEN_IPADD, address) &&
        names_add_host(list, names) &&
        X509_add1_ext_i2d(made, NID_subject_alt_name, list, 0, X509V3_ADD_DEFAULT) == 1 &&
        X509_sign(made, signer, EVP_sha256()) > 0 && pem_write(certificate, made, NULL, NULL) &&
        pem_write(key, NULL, NULL, pair);
    const int rc =
        good ? server_verify(made, ca, err) : pki_fail(err, "cannot create the certificate");

    GENERAL_NAMES_free(list);
    X509_free(made);
    EVP_PKEY_free(pair);
    X509_free(ca);
    EVP_PKEY_free(signer);
    return rc;
}

/* --- the database CA --- */

int pki_database_ca_create(const char *id, const struct pki_ca *former, struct buffer *certificate,
                           struct buffer *key, struct buffer *link, struct errmsg *err)
{
    char name[PKI_NAME_BYTES];

    (void)snprintf(name, sizeof(name), "Proconsul database CA %.64s", id);
    EVP_PKEY *pair = certificate_key_new();
    const bool good = site_ca_write(certificate, pair, name, NULL) &&
                      pem_write(key, NULL, NULL, pair) &&
                      (former == NULL || site_ca_write(link, pair, name, former));

    EVP_PKEY_free(pair);
    return good ? 0 : pki_fail(err, "cannot create a CA");
}

int pki_issue_database(const struct pki_ca *ca, const struct pki_names *names,
                       struct buffer *certificate, struct buffer *key, struct errmsg *err)
{
    char name[PKI_NAME_BYTES];

    /* The space keeps clients from taking the common name for a host's or a role's name. */
    (void)snprintf(name, sizeof(name), "database %s", names->node);
    EVP_PKEY *pair = certificate_key_new();
    X509 *made = certificate_new(pair, ca->certificate, name, 0);
    GENERAL_NAMES *list = GENERAL_NAMES_new();
    const bool good =
        made != NULL && list != NULL && certificate_mark_leaf(made, true) &&
        X509_set1_notBefore(made, X509_get0_notBefore(ca->certificate)) == 1 &&
        X509_set1_notAfter(made, X509_get0_notAfter(ca->certificate)) == 1 &&
        names_add_host(list, names) &&
        X509_add1_ext_i2d(made, NID_subject_alt_name, list, 0, X509V3_ADD_DEFAULT) == 1 &&
        X509_sign(made, ca->key, EVP_sha256()) > 0 && pem_write(certificate, made, NULL, NULL) &&
        pem_write(key, NULL, NULL, pair);

    GENERAL_NAMES_free(list);
    X509_free(made);
    EVP_PKEY_free(pair);
    return good ? 0 : pki_fail(err, "cannot create the certificate");
}
