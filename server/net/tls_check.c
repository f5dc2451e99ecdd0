/* Verifies the certificate of a health check's target by Go's rules (crypto/x509/verify.go). */

#include "server/net/tls_check.h"

#include <openssl/x509v3.h>
#include <string.h>

#include "kv/util/slice.h"

/* Returns true if the certificate has a wildcard name that stands for the first label of `host`.
 * Unlike Go, OpenSSL refuses underscores there, and wants two labels after the wildcard. */
static bool wildcard_matches(const X509 *certificate, const char *host)
{
    const char *domain = host == NULL ? NULL : strchr(host, '.');

    if (domain == NULL || domain == host) {
        return false;
    }
    GENERAL_NAMES *names = X509_get_ext_d2i(certificate, NID_subject_alt_name, NULL, NULL);
    bool found = false;

    for (int i = 0; i < sk_GENERAL_NAME_num(names) && !found; i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);

        if (name->type == GEN_DNS) {
            struct slice pattern = slice_from((const char *)ASN1_STRING_get0_data(name->d.dNSName),
                                              (size_t)ASN1_STRING_length(name->d.dNSName));

            found = slice_take_prefix(&pattern, SLICE_LITERAL("*")) &&
                    slice_equal_nocase(pattern, slice_from_text(domain));
        }
    }
    GENERAL_NAMES_free(names);
    return found;
}

int tls_check_verify_step(int verified, X509_STORE_CTX *store)
{
    X509 *certificate = X509_STORE_CTX_get_current_cert(store);
    const int error = X509_STORE_CTX_get_error(store);

    if (verified != 0) {
        return verified;
    }
    if (error == X509_V_ERR_INVALID_PURPOSE) {
        /* Go tests only the extended key usage. An issuer that is no CA gets another error. */
        verified = (X509_get_extended_key_usage(certificate) & (XKU_SSL_SERVER | XKU_ANYEKU)) != 0;
    } else if (error == X509_V_ERR_HOSTNAME_MISMATCH) {
        verified = wildcard_matches(
            certificate, X509_VERIFY_PARAM_get0_host(X509_STORE_CTX_get0_param(store), 0));
    }
    if (verified != 0) {
        X509_STORE_CTX_set_error(store, X509_V_OK);
    }
    return verified;
}
