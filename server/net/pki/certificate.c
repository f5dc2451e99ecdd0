/* Creates X.509 certificates with OpenSSL. */

#include "server/net/pki/certificate.h"

#include <string.h>

enum { DAY_S = 24 * 3600 };

EVP_PKEY *certificate_key_new(void)
{
    return EVP_PKEY_Q_keygen(NULL, NULL, "EC", "P-256");
}

static bool extend(X509 *certificate, X509 *issuer, int nid, const char *value)
{
    X509V3_CTX context = {0};

    X509V3_set_ctx(&context, issuer, certificate, NULL, NULL, 0);
    X509_EXTENSION *extension = X509V3_EXT_conf_nid(NULL, &context, nid, value);
    const bool added = extension != NULL && X509_add_ext(certificate, extension, -1) == 1;

    X509_EXTENSION_free(extension);
    return added;
}

bool certificate_extend(X509 *certificate, int nid, const char *value)
{
    return extend(certificate, NULL, nid, value);
}

X509 *certificate_new(EVP_PKEY *key, X509 *issuer, const char *name, uint64_t seconds)
{
    X509 *made = X509_new();
    X509 *signer = issuer != NULL ? issuer : made;
    BIGNUM *serial = BN_new();
    X509_NAME *subject = X509_NAME_new();
    const bool good =
        made != NULL && serial != NULL && subject != NULL && key != NULL &&
        X509_set_version(made, X509_VERSION_3) == 1 &&
        BN_rand(serial, 127, BN_RAND_TOP_ONE, BN_RAND_BOTTOM_ANY) == 1 &&
        BN_to_ASN1_INTEGER(serial, X509_get_serialNumber(made)) != NULL &&
        X509_NAME_add_entry_by_txt(subject, "CN", MBSTRING_UTF8, (const unsigned char *)name,
                                   (int)strnlen(name, ub_common_name), -1, 0) == 1 &&
        X509_set_subject_name(made, subject) == 1 &&
        X509_set_issuer_name(made, X509_get_subject_name(signer)) == 1 &&
        X509_gmtime_adj(X509_getm_notBefore(made), -60) != NULL &&
        X509_time_adj_ex(X509_getm_notAfter(made), (int)(seconds / DAY_S), (long)(seconds % DAY_S),
                         NULL) != NULL &&
        X509_set_pubkey(made, key) == 1 &&
        extend(made, signer, NID_subject_key_identifier, "hash") &&
        extend(made, signer, NID_authority_key_identifier,
               issuer == NULL ? "keyid:always" : "keyid,issuer");

    X509_NAME_free(subject);
    BN_free(serial);
    if (!good) {
        X509_free(made);
    }
    return good ? made : NULL;
}

bool certificate_mark_ca(X509 *certificate)
{
    return certificate_extend(certificate, NID_basic_constraints, "critical,CA:TRUE") &&
           certificate_extend(certificate, NID_key_usage,
                              "critical,digitalSignature,keyCertSign,cRLSign");
}

bool certificate_mark_leaf(X509 *certificate, bool agent)
{
    return certificate_extend(certificate, NID_basic_constraints, "critical,CA:FALSE") &&
           certificate_extend(certificate, NID_key_usage,
                              "critical,digitalSignature,keyEncipherment") &&
           (!agent || certificate_extend(certificate, NID_ext_key_usage, "serverAuth,clientAuth"));
}
