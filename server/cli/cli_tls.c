/* The `tls` commands. They create a CA and certificates with ECDSA P-256 keys, using the same
 * subject names and file names as Consul. */

#include <fcntl.h>
#include <limits.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/buffer.h"
#include "server/cli/cli.h"
#include "server/net/pki/certificate.h"

enum { TLS_DAYS_MAX = 36500 }; /* maximum validity of a generated certificate, in days */

/* A certificate and its private key. Initialize it to zero. */
struct tls_pair {
    X509 *certificate;
    EVP_PKEY *key;
    char files[2][PATH_MAX]; /* paths of the certificate and the key, in that order */
};

static const char *option_or(const struct cli_call *call, const char *name, const char *otherwise)
{
    return cli_option_text(call, name) != NULL ? cli_option_text(call, name) : otherwise;
}

static void pair_deinit(const struct tls_pair *pair)
{
    X509_free(pair->certificate);
    EVP_PKEY_free(pair->key);
}

/* Sets the file names of the certificate and the key. If one of the two files already exists,
 * returns its name. Otherwise returns NULL. */
static const char *pair_name(struct tls_pair *pair, const char *first, const char *rest)
{
    (void)snprintf(pair->files[0], PATH_MAX, "%s-%s.pem", first, rest);
    (void)snprintf(pair->files[1], PATH_MAX, "%s-%s-key.pem", first, rest);
    return access(pair->files[0], F_OK) == 0   ? pair->files[0]
           : access(pair->files[1], F_OK) == 0 ? pair->files[1]
                                               : NULL;
}

/* Generates a key and an unsigned certificate. `issuer` is NULL for a self-signed certificate. */
static bool pair_begin(struct tls_pair *pair, X509 *issuer, const char *name, uint64_t days)
{
    pair->key = certificate_key_new();
    pair->certificate =
        days <= TLS_DAYS_MAX ? certificate_new(pair->key, issuer, name, days * 24 * 3600) : NULL;
    return pair->certificate != NULL;
}

/* Signs the certificate, and writes the certificate file and the key file. On failure, neither file
 * is left behind. If `good` is false, an earlier step has failed, and this function only prints an
 * error. Returns the exit status. */
static int pair_save(const struct tls_pair *pair, const struct tls_pair *issuer, bool good)
{
    if (!good || X509_sign(pair->certificate, issuer->key, EVP_sha256()) == 0) {
        const char *reason = ERR_reason_error_string(ERR_peek_error());

        return cli_fail(
            "Failed to create the certificate (check the names, addresses and -days): %s",
            reason != NULL ? reason : "out of range");
    }
    for (int i = 0; i < 2; i++) {
        const int fd =
            open(pair->files[i], O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, i == 0 ? 0644 : 0600);
        BIO *out = fd < 0 ? NULL : BIO_new_fd(fd, BIO_CLOSE);

        good = out != NULL &&
               (i == 0 ? PEM_write_bio_X509(out, pair->certificate)
                       : PEM_write_bio_PrivateKey_traditional(out, pair->key, NULL, NULL, 0, NULL,
                                                              NULL)) == 1 &&
               fsync(fd) == 0;
        const int status =
            good ? 0 : cli_fail("Cannot write %s: %s", pair->files[i], strerror(errno));

        BIO_free(out);
        for (int made = fd < 0 ? i - 1 : i; !good && made >= 0; made--) {
            (void)unlink(pair->files[made]);
        }
        if (!good) {
            return status;
        }
    }
    (void)printf("==> Saved %s\n==> Saved %s\n", pair->files[0], pair->files[1]);
    return 0;
}

static int pair_load(struct tls_pair *pair)
{
    BIO *certificate = BIO_new_file(pair->files[0], "r");
    BIO *key = BIO_new_file(pair->files[1], "r");

    pair->certificate =
        certificate == NULL ? NULL : PEM_read_bio_X509(certificate, NULL, NULL, NULL);
    pair->key = key == NULL ? NULL : PEM_read_bio_PrivateKey(key, NULL, NULL, NULL);
    BIO_free(certificate);
    BIO_free(key);
    if (pair->certificate == NULL || pair->key == NULL) {
        return cli_fail("Error reading CA: %s is missing or is not a PEM file. Run `tls ca create` "
                        "to create a CA",
                        pair->files[pair->certificate != NULL]);
    }
    return X509_check_private_key(pair->certificate, pair->key) == 1
               ? 0
               : cli_fail("Error reading CA: %s is not the key of %s", pair->files[1],
                          pair->files[0]);
}

static void names_add(struct buffer *names, const struct cli_call *call, const char *option,
                      const char *kind)
{
    const char *value;

    for (size_t position = 0; (value = cli_option_next(call, option, &position)) != NULL;) {
        buffer_printf(names, ",%s:%s", kind, value);
    }
}

static int tls_ca_create(const struct cli_call *call)
{
    const char *domain = option_or(call, "domain", "consul");
    struct tls_pair ca = {0};
    struct buffer names = {0};
    const char *existing = pair_name(&ca, domain, "agent-ca");

    if (existing != NULL) {
        return cli_fail("%s already exists.", existing);
    }
    buffer_printf(&names, "critical,permitted;DNS:%s,permitted;DNS:localhost", domain);
    names_add(&names, call, "additional-name-constraint", "permitted;DNS");
    buffer_append_char(&names, '\0');
    const bool good = !names.failed &&
                      pair_begin(&ca, NULL, option_or(call, "common-name", "Consul Agent CA"),
                                 cli_option_uint(call, "days", 1825)) &&
                      certificate_mark_ca(ca.certificate) &&
                      (!cli_option_on(call, "name-constraint") ||
                       certificate_extend(ca.certificate, NID_name_constraints, names.data));
    const int status = pair_save(&ca, &ca, good);

    buffer_deinit(&names);
    pair_deinit(&ca);
    return status;
}

static int cert_make(const struct cli_call *call, const struct tls_pair *ca, const char *kind)
{
    const char *domain = option_or(call, "domain", "consul");
    const char *datacenter = option_or(call, "dc", "dc1");
    const bool agent = !cli_option_on(call, "cli");
    struct tls_pair pair = {0};
    struct buffer names = {0};
    char name[512];
    unsigned number = 0;

    do {
        (void)snprintf(name, sizeof(name), "%s-%.255s-%u", kind, domain, number++);
    } while (pair_name(&pair, datacenter, name) != NULL);
    (void)snprintf(name, sizeof(name), "%s.%s.%s", kind, datacenter, domain);
    if (cli_option_text(call, "node") != NULL) {
        buffer_printf(&names, "DNS:%s.%s,", cli_option(call, "node"), name);
    }
    buffer_printf(&names, "DNS:%s,DNS:localhost%s", name, agent ? ",IP:127.0.0.1" : "");
    names_add(&names, call, "additional-dnsname", "DNS");
    names_add(&names, call, "additional-ipaddress", "IP");
    buffer_append_char(&names, '\0');
    const bool good =
        !names.failed &&
        pair_begin(&pair, ca->certificate, name, cli_option_uint(call, "days", 365)) &&
        certificate_mark_leaf(pair.certificate, agent) &&
        certificate_extend(pair.certificate, NID_subject_alt_name, names.data);
    const int status = pair_save(&pair, ca, good);

    buffer_deinit(&names);
    pair_deinit(&pair);
    return status;
}

static int tls_cert_create(const struct cli_call *call)
{
    static const char *const options[] = {"ca", "key"};
    const bool server = cli_option_on(call, "server"), client = cli_option_on(call, "client");
    struct tls_pair ca = {0};

    if (server + client + cli_option_on(call, "cli") != 1) {
        return cli_fail("Please provide either -server, -client, or -cli");
    }
    if (!server && cli_option_text(call, "node") != NULL) {
        return cli_fail("-node requires -server");
    }
    (void)pair_name(&ca, option_or(call, "domain", "consul"), "agent-ca");
    for (size_t i = 0; i < 2; i++) {
        if (cli_option_text(call, options[i]) != NULL) {
            (void)snprintf(ca.files[i], PATH_MAX, "%s", cli_option(call, options[i]));
        }
    }
    int status = pair_load(&ca);

    if (status == 0) {
        (void)printf("%s==> Using %s and %s\n",
                     server ? "==> WARNING: A server certificate and its key grant full access to "
                              "all data,\n    including ACL tokens. Copy them only to servers.\n"
                            : "",
                     ca.files[0], ca.files[1]);
        status = cert_make(call, &ca, server ? "server" : client ? "client" : "cli");
    }
    pair_deinit(&ca);
    return status;
}

static const struct cli_option ca_options[] = {
    {"common-name", CLI_TEXT, "name", "Common name of the CA. Default: Consul Agent CA."},
    {"days", CLI_UINT, NULL, "Number of days that the CA is valid. Default: 1825."},
    {"domain", CLI_TEXT, NULL, "DNS domain of the site. Default: consul."},
    {"name-constraint", CLI_SWITCH, NULL,
     "Restricts the CA to names in the site's domain and localhost."},
    {"additional-name-constraint", CLI_TEXT, "name",
     "Additional name to allow with -name-constraint. Can be repeated."},
    {0}};
static const struct cli_option cert_options[] = {
    {"server", CLI_SWITCH, NULL, "Creates a certificate for a server."},
    {"client", CLI_SWITCH, NULL, "Creates a certificate for a client agent."},
    {"cli", CLI_SWITCH, NULL, "Creates a certificate for the command line and other API clients."},
    {"node", CLI_TEXT, "name", "With -server, adds the DNS name NAME.server.DC.DOMAIN."},
    {"additional-dnsname", CLI_TEXT, "name",
     "Additional DNS name for the certificate. Can be repeated."},
    {"additional-ipaddress", CLI_TEXT, "ip",
     "Additional IP address for the certificate. Can be repeated."},
    {"ca", CLI_TEXT, "file", "CA certificate. Default: consul-agent-ca.pem."},
    {"key", CLI_TEXT, "file", "Private key of the CA. Default: consul-agent-ca-key.pem."},
    {"days", CLI_UINT, NULL, "Number of days that the certificate is valid. Default: 365."},
    {"dc", CLI_TEXT, NULL, "Name of the datacenter. Default: dc1."},
    {"domain", CLI_TEXT, NULL, "DNS domain of the site. Default: consul."},
    {0}};
static const struct cli_command ca_commands[] = {
    {.name = "create",
     .synopsis = "Creates a CA certificate and key in the current directory",
     .examples = "tls ca create",
     .options = ca_options,
     .local = true,
     .run = tls_ca_create},
    {0},
};
static const struct cli_command cert_commands[] = {
    {.name = "create",
     .synopsis = "Creates a certificate and key in the current directory",
     .examples = "tls cert create -server -additional-ipaddress 10.0.0.1",
     .options = cert_options,
     .local = true,
     .run = tls_cert_create},
    {0},
};
const struct cli_command cli_tls_commands[] = {
    {.name = "ca", .synopsis = "Manages certificate authorities (CAs)", .commands = ca_commands},
    {.name = "cert", .synopsis = "Manages certificates", .commands = cert_commands},
    {0},
};
