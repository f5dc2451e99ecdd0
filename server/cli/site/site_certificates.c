/* Maintains the database CA and the members' certificates. They are in secrets.json, so that they
 * change together. The CA is not the site's, which makes a member's key useless for joining.
 *
 * A certificate cannot be revoked, so a rotation replaces the CA too. The former CA signs the new
 * one, and each member sends that link with its certificate. Hosts with the old files and hosts
 * with the new ones thus accept each other, until the operator finishes the rotation. */

#include <arpa/inet.h>

#include "kv/util/ascii.h"
#include "server/base/random.h"
#include "server/cli/site/site_internal.h"
#include "server/net/pki/pki.h"

#define CA "database_ca"
#define CERTIFICATES "certificates"

/* --- the CA --- */

static const char *ca_text(const struct site *site, const char *key)
{
    return json_get_text(json_object_get(site->secrets, CA), key);
}

/* Call pki_ca_deinit afterwards, even after a failure. */
static bool ca_load(struct site *site, struct pki_ca *ca)
{
    pki_ca_load(ca, slice_from_text(ca_text(site, "certificate")),
                slice_from_text(ca_text(site, "key")));
    return pki_ca_can_sign(ca, 0) ||
           site_error(site,
                      "\"" CA "\" in %s is missing, damaged or expired. Restore it from a backup",
                      site_path(site, SITE_SECRETS));
}

static const char *keep_text(struct site *site, struct buffer *text)
{
    return json_string_value(site_keep_buffer(site, text));
}

/* Creates the CA, or the successor of `former` if that is not NULL. */
static bool ca_create(struct site *site, const struct pki_ca *former)
{
    struct buffer certificate = {0}, key = {0}, link = {0};
    const struct uuid id = random_uuid();
    const int rc =
        pki_database_ca_create(uuid_text(&id).text, former, &certificate, &key, &link, &site->err);
    json_t *ca = site_keep(site, json_object());

    site_set(ca, "certificate", keep_text(site, &certificate));
    site_set(ca, "key", keep_text(site, &key));
    site_set(ca, "former",
             site_format(site, "%s%s", ca_text(site, "certificate"), ca_text(site, "former")));
    site_set(ca, "links",
             site_format(site, "%s%s", keep_text(site, &link), ca_text(site, "links")));
    return rc == 0 && json_object_set(site->secrets, CA, ca) == 0;
}

static bool site_uses_tls(const struct site *site)
{
    const char *scope;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        if (site_offers_tls(cluster)) {
            return true;
        }
    }
    return false;
}

/* Forgets the keys of former members. */
static void certificates_prune(struct site *site, json_t *certificates)
{
    const char *key;
    json_t *value;
    void *next;

    json_object_foreach_safe(certificates, next, key, value)
    {
        const char *host = strrchr(key, '/');
        const json_t *cluster =
            host == NULL ? NULL : json_object_getn(site->clusters, key, (size_t)(host - key));

        if (cluster == NULL || !site_offers_tls(cluster) ||
            !site_list_has(cluster, "hosts", host + 1)) {
            (void)json_object_del(certificates, key);
        }
    }
}

bool site_add_database_ca(struct site *site)
{
    json_t *certificates = json_object_get(site->secrets, CERTIFICATES);
    struct pki_ca ca = {0};

    if (certificates != NULL && !json_is_object(certificates)) {
        return site_error(site, "%s has an invalid \"" CERTIFICATES "\". Restore it from a backup",
                          site_path(site, SITE_SECRETS));
    }
    certificates_prune(site, certificates);
    if (!site_uses_tls(site)) {
        return true;
    }
    /* A second CA beside one that hosts have would stop replication during its rollout. */
    const bool first = json_object_get(site->secrets, CA) == NULL &&
                       json_object_get(site->checksums, SITE_DATABASE_CA) == NULL;
    const bool good = (!first || ca_create(site, NULL)) && ca_load(site, &ca);

    pki_ca_deinit(&ca);
    if (json_object_get(site->checksums, "site.hcl") != NULL &&
        json_object_get(site->checksums, SITE_DATABASE_CA) == NULL) {
        site_note(site, "Every host's site.hcl now has check_ca_file, with which an agent before "
                        "1.4 does not start. Upgrade each host before you install its files.");
    }
    site_set(site->files, SITE_DATABASE_CA,
             site_format(site, "%s%s", ca_text(site, "certificate"), ca_text(site, "former")));
    if (ca_text(site, "former")[0] != '\0') {
        site_note(site, "The former database CA is still trusted. When all hosts and clients have "
                        "the new " SITE_DATABASE_CA " and certificates, run `proconsul site rotate "
                        "certificates -finish`.");
    }
    return good;
}

bool site_rotate_certificates(struct site *site)
{
    struct pki_ca former = {0};

    if (!site_uses_tls(site)) {
        return site_error(site, "No cluster has certificates, because none has the attribute tls");
    }
    if (cli_option_on(site->call, "finish")) {
        if (ca_text(site, "former")[0] == '\0') {
            return site_error(site, "No rotation is in progress. Begin one without -finish");
        }
        site_set(json_object_get(site->secrets, CA), "former", "");
        site_set(json_object_get(site->secrets, CA), "links", "");
        return true;
    }
    const bool good = ca_load(site, &former) && ca_create(site, &former);

    pki_ca_deinit(&former);
    return good;
}

/* --- a member's certificate --- */

static bool is_ip(const char *text)
{
    struct in6_addr ignored;

    return inet_pton(AF_INET, text, &ignored) == 1 || inet_pton(AF_INET6, text, &ignored) == 1;
}

static void name_add(json_t *names, const char *name)
{
    site_list_add(names, is_ip(name) ? "ips" : "dns", name);
}

/* Adds NAME.KIND.consul, also with the datacenter. */
static void name_add_consul(struct site *site, json_t *names, const char *name, const char *kind)
{
    name_add(names, site_format(site, "%s.%s.consul", name, kind));
    name_add(names,
             site_format(site, "%s.%s.%s.consul", name, kind, site_setting(site, "datacenter")));
}

/* The wildcard stands for tags such as master and replica. */
static void name_add_service(struct site *site, json_t *names, const char *service)
{
    name_add_consul(site, names, service, "service");
    name_add_consul(site, names, site_format(site, "*.%s", service), "service");
}

/* Adds a name that the operator has written. */
static bool name_add_given(struct site *site, const struct site_member *member, json_t *names,
                           const char *name, const char *source)
{
    const char *host = strncmp(name, "*.", 2) == 0 ? name + 2 : name;

    if (!is_ip(name) && (host[0] == '\0' || !ascii_is_name(slice_from_text(host), "-_."))) {
        return site_error(site,
                          "The certificate of %s in %s cannot be for \"%s\" from %s. Give an "
                          "IP address or a host name",
                          member->name, member->scope, name, source);
    }
    name_add(names, name);
    return true;
}

/* Fills the lists "dns" and "ips" with whatever can lead to the member. */
static bool names_collect(struct site *site, const struct site_member *member, json_t *names)
{
    static const char *const addresses[] = {"postgresql.connect_address", "restapi.connect_address",
                                            NULL};
    const char *alias = json_get_text(member->cluster, "alias"), *item;
    bool good = true;

    name_add(names, json_get_text(member->host, "address"));
    name_add(names, member->name);
    name_add_consul(site, names, member->name, "node");
    name_add_service(site, names, site_service_of(site, member->scope));
    if (alias[0] != '\0') {
        name_add_service(site, names, alias);
    }
    for (size_t i = 0; (item = site_item(member->host, "services", i)) != NULL; i++) {
        name_add_service(site, names, item);
    }
    for (size_t i = 0; good && (item = site_item(member->cluster, "tls_names", i)) != NULL; i++) {
        good = name_add_given(site, member, names, item, "tls_names");
    }
    for (size_t i = 0; good && addresses[i] != NULL; i++) {
        const char *host = site_endpoint(site, member->settings, addresses[i]).host;

        good = name_add_given(site, member, names, host, addresses[i]);
    }
    return good;
}

/* Returns the items of a list as an array, which is stored in `array`. */
static char *const *names_array(const json_t *names, const char *key, struct buffer *array,
                                size_t *count)
{
    const char *item;

    for (*count = 0; (item = site_item(names, key, *count)) != NULL; ++*count) {
        buffer_append(array, &item, sizeof(item));
    }
    return (char *const *)(void *)array->data;
}

static bool certificate_issue(struct site *site, const char *host, const json_t *names,
                              json_t *entry)
{
    struct buffer certificate = {0}, key = {0}, dns = {0}, ips = {0};
    struct pki_names wanted = {.node = host};
    struct pki_ca ca = {0};

    wanted.dns = names_array(names, "dns", &dns, &wanted.dns_count);
    wanted.ips = names_array(names, "ips", &ips, &wanted.ip_count);
    const bool good = ((!dns.failed && !ips.failed) || site_error(site, "Out of memory")) &&
                      ca_load(site, &ca) &&
                      pki_issue_database(&ca, &wanted, &certificate, &key, &site->err) == 0;

    site_set(entry, "certificate", keep_text(site, &certificate));
    site_set(entry, "key", keep_text(site, &key));
    buffer_deinit(&dns);
    buffer_deinit(&ips);
    pki_ca_deinit(&ca);
    return good;
}

bool site_has_certificate(struct site *site, const struct site_member *member)
{
    return json_object_get(json_object_get(site->secrets, CERTIFICATES),
                           site_format(site, "%s/%s", member->scope, member->name)) != NULL;
}

const char *site_add_certificate(struct site *site, const struct site_member *member)
{
    const char *key = site_format(site, "%s/%s", member->scope, member->name);
    json_t *certificates = site_child(site->secrets, CERTIFICATES);
    json_t *entry = json_object_get(certificates, key), *names = site_keep(site, json_object());
    struct buffer text = {0};

    if (!names_collect(site, member, names)) {
        return NULL;
    }
    site_set(names, "issuer", ca_text(site, "certificate"));
    site_put_json(&text, names);
    const char *purpose = site_checksum(site, site_keep_buffer(site, &text));

    if (strcmp(json_get_text(entry, "for"), purpose) != 0 ||
        !pki_pair_matches(json_get_slice(entry, "certificate"), json_get_slice(entry, "key"))) {
        entry = site_keep(site, json_pack("{ss}", "for", purpose));
        if (!certificate_issue(site, member->name, names, entry)) {
            return NULL;
        }
        (void)json_object_set(certificates, key, entry);
    }
    const char *stem = site_format(site, "hosts/%s/server-%s", member->name, member->scope);

    site_set(site->files, site_format(site, "%s.key", stem), json_get_text(entry, "key"));
    site_set(
        site->files, site_format(site, "%s.crt", stem),
        site_format(site, "%s%s", json_get_text(entry, "certificate"), ca_text(site, "links")));
    return site_checksum(site, json_object_get(entry, "certificate"));
}
