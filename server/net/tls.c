/* Implements TLS contexts and sessions with OpenSSL memory BIOs. */

#include "server/net/tls.h"

#include <arpa/inet.h>
#include <assert.h>
#include <fts.h>
#include <limits.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

#include "kv/util/macros.h"
#include "server/net/tls_check.h"
#include "server/net/tls_internal.h"
#include "server/net/tls_ticket.h"

int tls_context_fail(struct errmsg *err, const char *what, const char *path)
{
    const unsigned long code = ERR_peek_error();
    const char *reason =
        ERR_SYSTEM_ERROR(code) ? strerror(ERR_GET_REASON(code)) : ERR_reason_error_string(code);

    ERR_clear_error();
    return errmsg_set(err, -1, "%s %s: %s", what, path, reason == NULL ? "failed" : reason);
}

/* Loads each CA file in a directory and its subdirectories explicitly, because OpenSSL's directory
 * lookup finds only hash-named files. Hidden files and directories are skipped. */
static int tls_trust_directory(X509_STORE *store, const char *path, struct errmsg *err)
{
    char root[PATH_MAX];
    char *const roots[] = {root, NULL};
    int rc = 0;

    (void)snprintf(root, sizeof(root), "%s", path);
    FTS *tree = fts_open(roots, FTS_LOGICAL, NULL);

    if (tree == NULL) {
        return errmsg_set_errno(err, -1, "cannot open the CA directory %s", path);
    }
    for (FTSENT *entry; rc == 0 && (entry = fts_read(tree)) != NULL;) {
        if (entry->fts_level > FTS_ROOTLEVEL && entry->fts_name[0] == '.') {
            (void)fts_set(tree, entry, FTS_SKIP); /* Fails only for an unknown instruction. */
        } else if (entry->fts_info == FTS_DNR || entry->fts_info == FTS_NS ||
                   entry->fts_info == FTS_ERR) {
            rc = errmsg_set(err, -1, "cannot open the CA directory %s: %s", entry->fts_path,
                            strerror(entry->fts_errno));
        } else if ((entry->fts_info == FTS_F || entry->fts_info == FTS_SLNONE) &&
                   X509_STORE_load_file(store, entry->fts_path) != 1) {
            rc = tls_context_fail(err, "cannot load CA certificates from", entry->fts_path);
        }
    }
    (void)fts_close(tree); /* The directories were only read, so errors do not matter. */
    return rc;
}

/* Accepts an RSA client certificate whose key usage is keyEncipherment without digitalSignature.
 * Go ignores the key usage, so Consul sites have such certificates. The extended key usage must
 * still allow client authentication. Every other verification error is final. */
static int tls_on_verify_step(int verified, X509_STORE_CTX *store)
{
    X509 *certificate = X509_STORE_CTX_get_current_cert(store);
    const SSL *ssl = X509_STORE_CTX_get_ex_data(store, SSL_get_ex_data_X509_STORE_CTX_idx());

    if (verified == 0 && X509_STORE_CTX_get_error(store) == X509_V_ERR_INVALID_PURPOSE &&
        X509_STORE_CTX_get_error_depth(store) == 0 && SSL_is_server(ssl) == 1 &&
        EVP_PKEY_is_a(X509_get0_pubkey(certificate), "RSA") == 1 &&
        (X509_get_key_usage(certificate) & KU_KEY_ENCIPHERMENT) != 0 &&
        (X509_get_extended_key_usage(certificate) & XKU_SSL_CLIENT) != 0) {
        X509_STORE_CTX_set_error(store, X509_V_OK);
        return 1;
    }
    return verified;
}

/* Returns true if one of tls->agents has signed the client certificate that `failed` has rejected.
 */
static bool tls_verify_agent(struct tls *tls, X509_STORE_CTX *failed)
{
    X509_STORE_CTX *store = tls->agents == NULL ? NULL : X509_STORE_CTX_new();

    tls->agent = store != NULL &&
                 X509_STORE_CTX_init(store, tls->agents, X509_STORE_CTX_get0_cert(failed),
                                     X509_STORE_CTX_get0_untrusted(failed)) == 1 &&
                 X509_STORE_CTX_set_purpose(store, X509_PURPOSE_SSL_CLIENT) == 1 &&
                 X509_verify_cert(store) == 1;
    X509_STORE_CTX_free(store);
    if (tls->agent) {
        X509_STORE_CTX_set_error(failed, X509_V_OK);
    }
    return tls->agent;
}

/* Returns true if the chain that `failed` has rejected is valid under tls->check_cas. If one of
 * those CAs has issued it, `failed` gets the result of this verification. */
static bool tls_verify_for_check(const struct tls *tls, X509_STORE_CTX *failed)
{
    X509_STORE_CTX *store = tls->check_cas == NULL ? NULL : X509_STORE_CTX_new();
    bool verified = false;

    if (store != NULL &&
        X509_STORE_CTX_init(store, tls->check_cas, X509_STORE_CTX_get0_cert(failed),
                            X509_STORE_CTX_get0_untrusted(failed)) == 1 &&
        X509_VERIFY_PARAM_set1(X509_STORE_CTX_get0_param(store),
                               X509_STORE_CTX_get0_param(failed)) == 1) {
        X509_STORE_CTX_set_verify_cb(store, tls_check_verify_step);
        verified = X509_verify_cert(store) == 1;
        if (X509_STORE_CTX_get_num_untrusted(store) <
            sk_X509_num(X509_STORE_CTX_get0_chain(store))) {
            X509_STORE_CTX_set_error(failed, X509_STORE_CTX_get_error(store));
        }
    }
    X509_STORE_CTX_free(store);
    if (verified) {
        X509_STORE_CTX_set_error(failed, X509_V_OK);
    }
    return verified;
}

/* Verifies the peer's chain and stops at the first error, which stays the session's result. A
 * server that only requests a certificate continues the handshake after an error, and tls_peer_is
 * then returns false. */
static int tls_verify_chain(X509_STORE_CTX *store, void *context)
{
    const SSL *ssl = X509_STORE_CTX_get_ex_data(store, SSL_get_ex_data_X509_STORE_CTX_idx());
    struct tls *tls = SSL_get_app_data(ssl);

    (void)context;
    X509_STORE_CTX_set_verify_cb(store,
                                 tls->for_check ? tls_check_verify_step : tls_on_verify_step);
    return X509_verify_cert(store) == 1 || tls_verify_agent(tls, store) ||
           tls_verify_for_check(tls, store) ||
           (SSL_is_server(ssl) == 1 &&
            (SSL_get_verify_mode(ssl) & SSL_VERIFY_FAIL_IF_NO_PEER_CERT) == 0);
}

static int tls_context_limit(SSL_CTX *ssl, const struct tls_options *options, struct errmsg *err)
{
    const char *at = options->cipher_suites;
    struct buffer list = {0};
    char name[96];
    int rc = 0;

    while (rc == 0 && at != NULL && *(at += strspn(at, ", ")) != '\0') {
        const int size = (int)strcspn(at, ", ");

        /* Go's names for the cipher suites that end in POLY1305 lack the "_SHA256" that OpenSSL
         * expects, so append it. */
        (void)snprintf(name, sizeof(name), "%.*s%s", size, at,
                       at[size - 1] == '5' ? "_SHA256" : "");
        if (strcmp(OPENSSL_cipher_name(name), "(NONE)") == 0) {
            rc = errmsg_set(
                err, -1,
                "tls_cipher_suites: invalid tls cipher suites: unsupported cipher \"%.*s\"", size,
                at);
        }
        buffer_printf(&list, "%s:", OPENSSL_cipher_name(name));
        at += size;
    }
    buffer_printf(&list, "%s!aNULL:!eNULL%c",
                  list.size > 0              ? ""
                  : options->own_authorities ? "ECDHE+AESGCM:ECDHE+CHACHA20:"
                                             : "DEFAULT:",
                  '\0');
    if (rc == 0 && (list.failed || SSL_CTX_set_cipher_list(ssl, list.data) != 1 ||
                    SSL_CTX_set_min_proto_version(ssl, options->only_1_3 ? TLS1_3_VERSION
                                                                         : TLS1_2_VERSION) != 1)) {
        rc = tls_context_fail(err, "cannot use", "tls_cipher_suites");
    }
    buffer_deinit(&list);
    /* OpenSSL's own resumption would outlast a certificate. See tls_ticket.h. */
    (void)SSL_CTX_set_options(ssl, SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_TICKET);
    (void)SSL_CTX_set_session_cache_mode(ssl, SSL_SESS_CACHE_OFF);
    (void)SSL_CTX_set_num_tickets(ssl, 0);
    (void)SSL_CTX_set_mode(ssl, SSL_MODE_RELEASE_BUFFERS);
    return rc;
}

int tls_no_password(char *out, int size, int writing, void *context)
{
    (void)out;
    (void)size;
    (void)writing;
    (void)context;
    return -1;
}

/* Trusts the system's CAs. A failure is ignored here, and shows up later as a verification error
 * in each handshake. */
static void tls_trust_system(SSL_CTX *ssl)
{
    static const char *const bundles[] = {
        "/etc/ssl/certs/ca-certificates.crt",                /* Debian, Alpine */
        "/etc/pki/tls/certs/ca-bundle.crt",                  /* RHEL 9 and earlier */
        "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", /* RHEL 10 */
        "/etc/ssl/ca-bundle.pem",                            /* SUSE */
    };
    /* A statically linked OpenSSL knows only the directory of the system on which it was built. */
    bool found = access(X509_get_default_cert_dir(), F_OK) == 0 ||
                 getenv(X509_get_default_cert_file_env()) != NULL ||
                 getenv(X509_get_default_cert_dir_env()) != NULL;

    (void)SSL_CTX_set_default_verify_paths(ssl);
    for (size_t i = 0; !found && i < ARRAY_COUNT(bundles); i++) {
        found = SSL_CTX_load_verify_file(ssl, bundles[i]) == 1;
    }
    ERR_clear_error();
}

static int tls_context_load(SSL_CTX *ssl, const struct tls_options *options, struct errmsg *err)
{
    const char *certificate = options->certificate_file;
    const char *key = options->key_file;

    SSL_CTX_set_default_passwd_cb(ssl, tls_no_password);
    SSL_CTX_set_cert_verify_callback(ssl, tls_verify_chain, NULL);
    /* As in Go, every configured certificate is a trust anchor, even if it is not self-signed. */
    (void)X509_VERIFY_PARAM_set_flags(SSL_CTX_get0_param(ssl), X509_V_FLAG_PARTIAL_CHAIN);
    if (tls_context_limit(ssl, options, err) != 0) {
        return -1;
    }
    if (options->ca_file == NULL && options->ca_directory == NULL && !options->own_authorities) {
        tls_trust_system(ssl);
    }
    if (options->ca_file != NULL && SSL_CTX_load_verify_file(ssl, options->ca_file) != 1) {
        return tls_context_fail(err, "cannot load CA certificates from", options->ca_file);
    }
    if (certificate != NULL && SSL_CTX_use_certificate_chain_file(ssl, certificate) != 1) {
        return tls_context_fail(err, "Failed to load cert/key pair: certificate", certificate);
    }
    if (key != NULL && (SSL_CTX_use_PrivateKey_file(ssl, key, SSL_FILETYPE_PEM) != 1 ||
                        SSL_CTX_check_private_key(ssl) != 1)) {
        return tls_context_fail(err, "Failed to load cert/key pair: key", key);
    }
    return options->ca_directory == NULL
               ? 0
               : tls_trust_directory(SSL_CTX_get_cert_store(ssl), options->ca_directory, err);
}

/* Returns the borrowed CAs that are sent after the own certificate, or NULL if none are set. */
static STACK_OF(X509) * chain_of(const struct tls_context *context)
{
    STACK_OF(X509) *chain = NULL;

    (void)SSL_CTX_get0_chain_certs(context->ssl, &chain); /* Cannot fail. */
    return chain;
}

int tls_context_new(const struct tls_options *options, struct tls_context **out, struct errmsg *err)
{
    struct tls_context *context = calloc(1, sizeof(*context));

    if (context == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    /* Freeing OpenSSL's tables at the exit would only delay a short command. */
    (void)OPENSSL_init_crypto(OPENSSL_INIT_NO_ATEXIT, NULL);
    context->ssl = SSL_CTX_new(TLS_method());
    int rc = context->ssl != NULL ? tls_context_load(context->ssl, options, err)
                                  : errmsg_set(err, -1, "out of memory");

    if (rc == 0) {
        context->builds_chain = options->certificate_file != NULL && chain_of(context) == NULL;
        *out = context;
    } else {
        tls_context_free(context);
    }
    return rc;
}

void tls_context_replace(struct tls_context *context, struct tls_context *from)
{
    /* This only drops a reference. Existing TLS sessions keep the old SSL_CTX alive. */
    SSL_CTX_free(context->ssl);
    context->ssl = from->ssl;
    context->builds_chain = from->builds_chain;
    free(from);
}

void tls_context_trust_for_checks(struct tls_context *context, const struct tls_context *cas)
{
    context->check_cas = cas;
}

void tls_context_free(struct tls_context *context)
{
    if (context != NULL) {
        SSL_CTX_free(context->ssl);
        X509_STORE_free(context->agents);
        free(context);
    }
}

/* --- properties and sessions --- */

static struct tls_validity certificate_validity(const X509 *certificate)
{
    int days, seconds, lifetime_days, lifetime_seconds;

    if (certificate == NULL ||
        ASN1_TIME_diff(&days, &seconds, NULL, X509_get0_notAfter(certificate)) != 1 ||
        ASN1_TIME_diff(&lifetime_days, &lifetime_seconds, X509_get0_notBefore(certificate),
                       X509_get0_notAfter(certificate)) != 1) {
        return (struct tls_validity){.seconds_left = INT64_MAX};
    }
    const int64_t seconds_left = (int64_t)days * 86400 + seconds;
    const int64_t lifetime_s = (int64_t)lifetime_days * 86400 + lifetime_seconds;

    return (struct tls_validity){.seconds_left = seconds_left,
                                 .lifetime_s = lifetime_s,
                                 .not_yet_valid = seconds_left > lifetime_s};
}

struct tls_validity tls_context_validity(const struct tls_context *context, bool ca)
{
    X509 *own = context == NULL ? NULL : SSL_CTX_get0_certificate(context->ssl);

    if (context == NULL || !ca) {
        return certificate_validity(own);
    }
    STACK_OF(X509) *all = X509_STORE_get1_all_certs(SSL_CTX_get_cert_store(context->ssl));
    const X509 *best = NULL;
    bool best_signs = false;

    for (int i = 0; i < sk_X509_num(all); i++) {
        X509 *next = sk_X509_value(all, i);
        const bool signs = own != NULL && X509_check_issued(next, own) == X509_V_OK;

        if (best == NULL || signs > best_signs ||
            (signs == best_signs &&
             ASN1_TIME_compare(X509_get0_notAfter(next), X509_get0_notAfter(best)) > 0)) {
            best = next;
            best_signs = signs;
        }
    }
    const struct tls_validity validity = certificate_validity(best);

    sk_X509_pop_free(all, X509_free);
    return validity;
}

static bool certificate_is_for(X509 *certificate, const char *name)
{
    return certificate != NULL &&
           (name == NULL || X509_check_host(certificate, name, 0, 0, NULL) == 1);
}

bool tls_context_has_certificate(const struct tls_context *context)
{
    return context != NULL && SSL_CTX_get0_certificate(context->ssl) != NULL;
}

bool tls_context_is_for(const struct tls_context *context, const char *name)
{
    return certificate_is_for(SSL_CTX_get0_certificate(context->ssl), name);
}

bool tls_peer_is(const struct tls *tls, const char *name)
{
    return tls != NULL && SSL_get_verify_result(tls->ssl) == X509_V_OK &&
           (name == NULL || !tls->agent) &&
           certificate_is_for(SSL_get0_peer_certificate(tls->ssl), name);
}

static bool name_is_between(const ASN1_STRING *text, struct slice prefix, struct slice suffix)
{
    const char *name = (const char *)ASN1_STRING_get0_data(text);
    const size_t size = (size_t)ASN1_STRING_length(text);

    return size > prefix.size + suffix.size &&
           slice_equal_nocase(slice_from(name, prefix.size), prefix) &&
           slice_equal_nocase(slice_from(name + size - suffix.size, suffix.size), suffix) &&
           memchr(name + prefix.size, '.', size - prefix.size - suffix.size) == NULL;
}

bool tls_peer_is_between(const struct tls *tls, const char *prefix, const char *suffix)
{
    if (!tls_peer_is(tls, NULL) || tls->agent) {
        return false;
    }
    const X509 *certificate = SSL_get0_peer_certificate(tls->ssl);
    const X509_NAME *subject = X509_get_subject_name(certificate);
    const int common = X509_NAME_get_index_by_NID(subject, NID_commonName, -1);
    GENERAL_NAMES *names = X509_get_ext_d2i(certificate, NID_subject_alt_name, NULL, NULL);
    const struct slice before = slice_from_text(prefix), after = slice_from_text(suffix);
    bool has_host_name = false, found = false;

    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);

        if (name->type == GEN_DNS) {
            has_host_name = true;
            found = found || name_is_between(name->d.dNSName, before, after);
        }
    }
    GENERAL_NAMES_free(names);
    /* As in X509_check_host, the common name counts only if there is no other host name. */
    if (!has_host_name && common >= 0) {
        found = name_is_between(X509_NAME_ENTRY_get_data(X509_NAME_get_entry(subject, common)),
                                before, after);
    }
    return found;
}

bool tls_peer_is_agent(const struct tls *tls)
{
    return tls != NULL && tls->agent;
}

/* Sets the host name or IP address that the server's certificate must match. */
static bool tls_expect(SSL *ssl, const char *name)
{
    unsigned char bytes[sizeof(struct in6_addr)];
    X509_VERIFY_PARAM *param = SSL_get0_param(ssl);
    /* OpenSSL's SNI macro casts away const, so SSL_ctrl is called directly. It copies the name. */
    union {
        const char *in;
        void *out;
    } unconst = {.in = name};

    if (inet_pton(AF_INET, name, bytes) == 1 || inet_pton(AF_INET6, name, bytes) == 1) {
        return X509_VERIFY_PARAM_set1_ip_asc(param, name) == 1;
    }
    return X509_VERIFY_PARAM_set1_host(param, name, 0) == 1 &&
           SSL_ctrl(ssl, SSL_CTRL_SET_TLSEXT_HOSTNAME, TLSEXT_NAMETYPE_host_name, unconst.out) == 1;
}

/* Returns for how long all certificates of `chain` are valid from now on. Accepts NULL. */
static int64_t chain_seconds_left(const STACK_OF(X509) * chain)
{
    int64_t least = INT64_MAX;

    for (int i = 0; i < sk_X509_num(chain); i++) {
        const struct tls_validity validity = certificate_validity(sk_X509_value(chain, i));
        const int64_t left = validity.not_yet_valid ? 0 : validity.seconds_left;

        least = left < least ? left : least;
    }
    return least;
}

static bool chain_is_current(const STACK_OF(X509) * chain)
{
    return chain != NULL && chain_seconds_left(chain) > 0;
}

/* Takes the own certificate's intermediate CAs from the trusted ones, which OpenSSL would do in
 * every handshake. The root is omitted, because a peer must have it already (RFC 8446, section
 * 4.4.2). An expired chain is built again, because the trusted CAs may include its successor. */
static void tls_build_chain(struct tls_context *context)
{
    if (context->builds_chain && !chain_is_current(chain_of(context))) {
        /* The peer decides whether the chain is valid, so errors do not matter here. */
        (void)SSL_CTX_build_cert_chain(context->ssl, SSL_BUILD_CHAIN_FLAG_NO_ROOT |
                                                         SSL_BUILD_CHAIN_FLAG_IGNORE_ERROR);
        ERR_clear_error();
    }
}

static struct tls *tls_new(struct tls_context *context)
{
    struct tls *tls = calloc(1, sizeof(*tls));

    if (tls == NULL) {
        return NULL;
    }
    tls_build_chain(context);
    tls->ssl = SSL_new(context->ssl);
    tls->in = BIO_new(BIO_s_mem());
    tls->out = BIO_new(BIO_s_mem());
    if (tls->ssl == NULL || tls->in == NULL || tls->out == NULL ||
        SSL_set_app_data(tls->ssl, tls) != 1) {
        BIO_free(tls->in);
        BIO_free(tls->out);
        tls_session_free(tls);
        return NULL;
    }
    SSL_set_bio(tls->ssl, tls->in, tls->out);
    return tls;
}

struct tls *tls_client_new(struct tls_context *context, const char *server_name, bool skip_verify)
{
    struct tls *tls = tls_new(context);

    if (tls == NULL) {
        return NULL;
    }
    if (server_name != NULL && !tls_expect(tls->ssl, server_name)) {
        tls_session_free(tls);
        return NULL;
    }
    SSL_set_verify(tls->ssl, skip_verify ? SSL_VERIFY_NONE : SSL_VERIFY_PEER, NULL);
    SSL_set_connect_state(tls->ssl);
    return tls;
}

struct tls *tls_check_new(struct tls_context *context, const char *server_name, bool skip_verify)
{
    size_t size = strlen(server_name);

    /* Neither a certificate nor SNI has the final dot (RFC 6066, section 3). */
    if (size > 1 && server_name[size - 1] == '.') {
        size--;
    }
    char *name = strndup(server_name, size);
    struct tls *tls = name == NULL ? NULL : tls_client_new(context, name, skip_verify);

    free(name);
    if (tls != NULL) {
        tls->for_check = true;
        if (context->check_cas != NULL) {
            X509_STORE *cas = SSL_CTX_get_cert_store(context->check_cas->ssl);

            tls->check_cas = X509_STORE_up_ref(cas) == 1 ? cas : NULL;
        }
        /* Like Go, this level accepts RSA keys from 1024 bits, and no signature with SHA-1. */
        X509_VERIFY_PARAM_set_auth_level(SSL_get0_param(tls->ssl), 1);
    }
    return tls;
}

static int tls_verify_continue(int valid, X509_STORE_CTX *chain)
{
    (void)valid; /* OpenSSL still records the error for SSL_get_verify_result. */
    (void)chain;
    return 1;
}

struct tls *tls_server_new(struct tls_context *context, enum tls_callers callers)
{
    struct tls *tls = tls_new(context);

    if (tls != NULL) {
        static const int modes[] = {SSL_VERIFY_NONE, SSL_VERIFY_PEER,
                                    SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT,
                                    SSL_VERIFY_PEER};

        SSL_set_verify(tls->ssl, modes[callers],
                       callers == TLS_CALLERS_UNCHECKED ? tls_verify_continue : NULL);
        SSL_set_accept_state(tls->ssl);
        if (context->agents != NULL && X509_STORE_up_ref(context->agents) == 1) {
            tls->agents = context->agents;
        }
    }
    return tls;
}

static int tls_on_alpn(SSL *ssl, const unsigned char **out, unsigned char *out_size,
                       const unsigned char *offered, unsigned offered_size, void *context)
{
    const struct slice wanted[] = {SLICE_LITERAL("h2"), SLICE_LITERAL("http/1.1")};
    const struct tls *tls = SSL_get_app_data(ssl);
    const SSL_CIPHER *cipher = SSL_get_pending_cipher(ssl);
    /* Clients may reject HTTP/2 with other cipher suites (RFC 9113, section 9.2.2). */
    const bool suits =
        cipher != NULL && SSL_CIPHER_is_aead(cipher) && SSL_CIPHER_get_kx_nid(cipher) != NID_kx_rsa;

    (void)context;
    for (size_t i = suits ? 0 : 1; tls != NULL && tls->offers_h2 && i < 2; i++) {
        struct reader it = reader_from(slice_from((const char *)offered, offered_size));

        while (it.at < it.end) {
            if (slice_equal(reader_bytes(&it, reader_u8(&it)), wanted[i])) {
                *out = (const unsigned char *)wanted[i].data;
                *out_size = (unsigned char)wanted[i].size;
                return SSL_TLSEXT_ERR_OK;
            }
        }
    }
    return SSL_TLSEXT_ERR_NOACK;
}

void tls_offer_h2(struct tls *tls)
{
    static const unsigned char only_h2[] = {2, 'h', '2'};

    if (SSL_is_server(tls->ssl)) {
        /* The callback belongs to the context, which sessions without HTTP/2 may share. */
        tls->offers_h2 = SSL_set_app_data(tls->ssl, tls) == 1;
        SSL_CTX_set_alpn_select_cb(SSL_get_SSL_CTX(tls->ssl), tls_on_alpn, NULL);
    } else {
        (void)SSL_set_alpn_protos(tls->ssl, only_h2, sizeof(only_h2));
    }
}

void tls_offer_tickets(struct tls *tls)
{
    tls->offers_tickets = true;
    tls_ticket_accept(tls->ssl);
}

bool tls_is_h2(const struct tls *tls)
{
    const unsigned char *name;
    unsigned size;

    SSL_get0_alpn_selected(tls->ssl, &name, &size);
    return size == 2 && memcmp(name, "h2", 2) == 0;
}

/* --- data transfer --- */

void tls_session_free(struct tls *tls)
{
    if (tls != NULL) {
        if (tls->offers_tickets) {
            /* OpenSSL would forget the session of a connection that ends without close_notify. */
            SSL_set_shutdown(tls->ssl, SSL_SENT_SHUTDOWN);
        }
        SSL_free(tls->ssl);
        X509_STORE_free(tls->agents);
        X509_STORE_free(tls->check_cas);
        free(tls);
    }
}

static int tls_fail(struct tls *tls)
{
    const long verified = SSL_get_verify_result(tls->ssl);
    const unsigned long code = ERR_peek_error();

    tls->spoken_to_in_http = ERR_GET_REASON(code) == SSL_R_HTTP_REQUEST;
    if (verified != X509_V_OK && SSL_get_verify_mode(tls->ssl) != SSL_VERIFY_NONE) {
        (void)errmsg_set(&tls->problem, 0, "x509: %s", X509_verify_cert_error_string(verified));
    } else {
        (void)errmsg_set(&tls->problem, 0, "tls: %s",
                         code == 0 ? "connection closed" : ERR_reason_error_string(code));
    }
    ERR_clear_error();
    return UV_EPROTO;
}

const char *tls_problem(const struct tls *tls)
{
    return tls->problem.text;
}

int tls_shake_hands(struct tls *tls)
{
    ERR_clear_error();
    const int rc = SSL_do_handshake(tls->ssl);

    if (rc == 1 && tls->offers_tickets && !tls->agent) {
        tls_ticket_issue(tls->ssl, chain_seconds_left(SSL_get0_verified_chain(tls->ssl)));
    }
    if (rc == 1) {
        return tls->mark == 0 ? 0 : tls_send_proof(tls);
    }
    return SSL_get_error(tls->ssl, rc) == SSL_ERROR_WANT_READ ? UV_EAGAIN : tls_fail(tls);
}

int tls_put(struct tls *tls, const char *bytes, size_t size)
{
    static const char http[] = {'H', 'T', 'T', 'P', '/'};

    assert(size <= INT_MAX);
    if (!tls->begun && size >= sizeof(http) && memcmp(bytes, http, sizeof(http)) == 0) {
        return errmsg_set(&tls->problem, UV_EPROTO,
                          "http: server gave HTTP response to HTTPS client");
    }
    tls->begun = true;
    return BIO_write(tls->in, bytes, (int)size) == (int)size ? 0 : UV_ENOMEM;
}

bool tls_holds_input(const struct tls *tls)
{
    return BIO_ctrl_pending(tls->in) > 0 || SSL_has_pending(tls->ssl) == 1;
}

ssize_t tls_read(struct tls *tls, char *to, size_t size)
{
    size_t count;

    /* Each message ends with such a call, for which OpenSSL would allocate and free a buffer. */
    if (!tls_holds_input(tls) && SSL_get_shutdown(tls->ssl) == 0) {
        return UV_EAGAIN;
    }
    ERR_clear_error();
    const int rc = SSL_read_ex(tls->ssl, to, size, &count);

    if (rc == 1) {
        return (ssize_t)count;
    }
    switch (SSL_get_error(tls->ssl, rc)) {
    case SSL_ERROR_WANT_READ:
        return UV_EAGAIN;
    case SSL_ERROR_ZERO_RETURN:
        return UV_EOF;
    default:
        return tls_fail(tls);
    }
}

int tls_write(struct tls *tls, const char *bytes, size_t size)
{
    size_t count;

    ERR_clear_error();
    /* A memory BIO always accepts the whole write. */
    return size == 0 || SSL_write_ex(tls->ssl, bytes, size, &count) == 1 ? 0 : tls_fail(tls);
}

void tls_end(struct tls *tls)
{
    (void)SSL_shutdown(tls->ssl); /* Nothing can be done about a failure. */
    ERR_clear_error();
}

void tls_take_output(struct tls *tls, struct buffer *cipher)
{
    const size_t pending = BIO_ctrl_pending(tls->out);
    char *to = pending == 0 ? NULL : buffer_reserve(cipher, pending);

    if (to != NULL && pending <= INT_MAX) {
        const int count = BIO_read(tls->out, to, (int)pending);

        cipher->size += count > 0 ? (size_t)count : 0;
    }
    if (tls->spoken_to_in_http) {
        tls->spoken_to_in_http = false;
        buffer_append_text(cipher, "HTTP/1.0 400 Bad Request\r\n\r\n"
                                   "Client sent an HTTP request to an HTTPS server.\n");
    }
}
