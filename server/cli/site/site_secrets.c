/* Maintains secrets.json. A token that has been issued is current, unused or revoked, and it moves
 * only in that direction. The file therefore never loses track of a valid token. */

#include "server/base/random.h"
#include "server/cli/site/site_internal.h"
#include "server/net/pki/pki.h"

#define FENCE_KEYS "fence_keys"

enum { KEY_BYTES = 32 }; /* of a new gossip key, and of a fence's key */

static bool is_uuid(const char *text)
{
    return uuid_parse(slice_from_text(text), &(struct uuid){0});
}

static const char *new_uuid(struct site *site)
{
    const struct uuid drawn = random_uuid();

    return site_format(site, "%s", uuid_text(&drawn).text);
}

const char *site_accessor(struct site *site, const char *secret)
{
    const struct slice id = site_token_accessor(slice_from_text(secret));

    return id.size > 0 ? site_format(site, "%.*s", (int)id.size, id.data) : NULL;
}

/* Sets `*map` to a member of the secrets. Returns false unless it is an object of strings. */
static bool map_open(struct site *site, const char *name, json_t **map)
{
    const char *key;
    json_t *value;

    *map = site_child(site->secrets, name);
    bool good = json_is_object(*map);

    json_object_foreach(*map, key, value)
    {
        good = good && json_is_string(value);
        if (map == &site->tokens) {
            good = good && site_accessor(site, json_string_value(value)) != NULL;
        } else if (map != &site->servers) {
            good = good && is_uuid(key);
        }
    }
    return good || site_error(site, "%s has an invalid entry in \"%s\". Restore it from a backup",
                              site_path(site, SITE_SECRETS), name);
}

/* Returns the number of bytes in a key, or 0 if it is not Base64. */
static size_t key_size(struct site *site, struct slice text)
{
    struct buffer key = {0};
    const bool decoded = json_base64_decode(&key, text, &site->err);
    const size_t size = json_string_length(site_keep_buffer(site, &key));

    return decoded ? size : 0;
}

bool site_secrets_open(struct site *site)
{
    const size_t size = key_size(site, json_get_slice(site->secrets, "gossip_key"));

    if ((size != 16 && size != 24 && size != KEY_BYTES) ||
        !is_uuid(json_get_text(site->secrets, "management_token")) ||
        !is_uuid(json_get_text(site->secrets, "site_key"))) {
        return site_error(site,
                          "Cannot use the secrets in %s: the gossip key must come from `proconsul "
                          "keygen`, and the management token and the site key must be UUIDs",
                          site_path(site, SITE_SECRETS));
    }
    return map_open(site, "tokens", &site->tokens) && map_open(site, "unused", &site->unused) &&
           map_open(site, "revoked", &site->revoked) && map_open(site, "servers", &site->servers);
}

static json_t *new_key(struct site *site)
{
    char key[KEY_BYTES];
    struct buffer quoted = {0};

    random_bytes(key, sizeof(key));
    json_put_base64(&quoted, slice_from(key, sizeof(key)));
    const char *json = json_string_value(site_keep_buffer(site, &quoted));

    return site_keep(site, json_loads(json, JSON_DECODE_ANY, NULL));
}

void site_new_gossip_key(struct site *site)
{
    (void)json_object_set(site->secrets, "gossip_key", new_key(site));
}

void site_new_fence_key(struct site *site, const char *scope)
{
    (void)json_object_set(site_child(site->secrets, FENCE_KEYS), scope, new_key(site));
}

const char *site_fence_key(struct site *site, const char *scope)
{
    const json_t *keys = site_child(site->secrets, FENCE_KEYS);

    if (json_object_get(keys, scope) == NULL) {
        site_new_fence_key(site, scope);
    }
    if (key_size(site, json_get_slice(keys, scope)) != KEY_BYTES) {
        (void)site_error(site,
                         "\"" FENCE_KEYS "\" in %s has no valid key for %s. Give one from "
                         "`proconsul keygen`, or delete the entry",
                         site_path(site, SITE_SECRETS), scope);
        return NULL;
    }
    return json_get_text(keys, scope);
}

bool site_secrets_create(struct site *site)
{
    struct buffer certificate = {0}, key = {0};
    int rc = 0;

    if (!site_has_file(site, "ca.pem")) {
        rc = pki_site_ca_create(new_uuid(site), &certificate, &key, &site->err);
        (void)json_object_set(site->extras, "ca-key.pem", site_keep_buffer(site, &key));
        (void)json_object_set(site->extras, "ca.pem", site_keep_buffer(site, &certificate));
    }
    site_new_gossip_key(site);
    site_set(site->secrets, "management_token", new_uuid(site));
    site_set(site->secrets, "site_key", new_uuid(site));
    return rc == 0 && site_secrets_open(site);
}

/* --- tokens --- */

static void token_retire(struct site *site, const char *key)
{
    const char *id = site_accessor(site, json_get_text(site->tokens, key));

    if (id != NULL && json_object_get(site->revoked, id) == NULL) {
        site_set(site->unused, id, site_format(site, "%.*s", (int)strcspn(key, "/"), key));
    }
    (void)json_object_del(site->tokens, key);
}

void site_retire_tokens(struct site *site, const char *host)
{
    const char *key, *prefix = site_format(site, "%s/", host);
    json_t *secret;
    void *next;

    json_object_foreach_safe(site->tokens, next, key, secret)
    {
        if (strncmp(key, prefix, strlen(prefix)) == 0) {
            token_retire(site, key);
        }
    }
}

/* Keeps the token for a purpose if it is valid and has these permissions, and otherwise replaces
 * it. Removes the token's key from `surplus`. */
static bool token_ensure(struct site *site, json_t *surplus, const char *owner, const char *purpose,
                         enum site_role role, const char *names)
{
    const char *key = site_format(site, "%s/%s", owner, purpose);
    const char *old = json_get_text(site->tokens, key), *old_id = site_accessor(site, old);
    const char *namespace = site_setting(site, "namespace");
    struct site_grant grant = {role, slice_from_text(owner), slice_from_text(names), SLICE_EMPTY};
    uint8_t nonce[SITE_TOKEN_NONCE_BYTES];
    struct site_token token;

    if (role != SITE_HOST && strcmp(namespace, SITE_DEFAULT_NAMESPACE) != 0) {
        grant.key_prefix = slice_from_text(site_format(site, "%s/", namespace));
    }
    random_bytes(nonce, sizeof(nonce));
    if (!site_token_sign(json_get_slice(site->secrets, "site_key"), &grant, nonce, &token)) {
        return site_error_at(site, json_object_get(site->hosts, owner), "",
                             "The names of %s and its services do not fit in a token. Leave out "
                             "some services, and give those a token in their definitions",
                             owner);
    }
    const size_t permissions_size = (size_t)(strstr(token.secret, token.accessor) - token.secret);

    if (old_id == NULL || json_object_get(site->revoked, old_id) != NULL ||
        strncmp(old, token.secret, permissions_size) != 0) {
        token_retire(site, key);
        site_set(site->tokens, key, token.secret);
    }
    (void)json_object_del(surplus, key);
    return true;
}

/* Adds the services that the secret of a host's token names to the list "services" of `host`. */
static void add_token_services(struct site *site, json_t *host, const char *secret)
{
    char services[256];

    if (sscanf(secret, "site:host:%*[^:]:%255[^:]", services) == 1) {
        site_list_split(site, host, "services", services);
    }
}

/* Returns the services for a host's token. Reordering them must not change the token. */
static const char *host_services(struct site *site, const char *name, const json_t *host)
{
    json_t *old = site_keep(site, json_object());
    const char *service;
    size_t count = 0;

    add_token_services(site, old, json_get_text(site->tokens, site_format(site, "%s/agent", name)));
    while ((service = site_item(host, "services", count)) != NULL &&
           site_list_has(old, "services", service)) {
        count++;
    }
    const bool same = service == NULL && site_item(old, "services", count) == NULL;

    return site_list_join(site, same ? old : host, "services", ",");
}

/* --- passwords --- */

const char *site_password(struct site *site, const char *scope, const char *purpose)
{
    return json_get_text(json_object_get(site->secrets, "passwords"),
                         site_format(site, "%s/%s", scope, purpose));
}

const char *site_password_file(struct site *site, const char *scope)
{
    return site_format(site, "postgres-%s.password", scope);
}

/* Patroni writes a password into a line of its pgpass file, and into SQL between two "$$". It mixes
 * up Latin-1 and UTF-8, both in that SQL and in the REST API. */
static bool password_is_usable(const char *password)
{
    bool good = password[0] != '\0' && strstr(password, "$$") == NULL;

    for (; good && *password != '\0'; password++) {
        good = *password >= ' ' && *password <= '~';
    }
    return good;
}

/* A password is never replaced or deleted, because PostgreSQL and the running members have it. */
static bool password_ensure(struct site *site, const char *scope, const char *purpose)
{
    const char *key = site_format(site, "%s/%s", scope, purpose);
    json_t *passwords = site_child(site->secrets, "passwords");

    if (json_object_get(passwords, key) == NULL) {
        if (json_object_get(site->checksums, site_password_file(site, scope)) != NULL) {
            return site_error(site,
                              "%s has lost the password \"%s\". Copy it back from a host's "
                              "config-%s.yml",
                              site_path(site, SITE_SECRETS), key, scope);
        }
        site_set(passwords, key, new_uuid(site));
    }
    return password_is_usable(json_get_text(passwords, key)) ||
           site_error(site,
                      "Patroni cannot use the password \"%s\" in %s. Give a quoted text of "
                      "printable ASCII without \"$$\"",
                      key, site_path(site, SITE_SECRETS));
}

static bool passwords_ensure(struct site *site, const char *scope)
{
    return password_ensure(site, scope, "superuser") &&
           password_ensure(site, scope, "replication") && password_ensure(site, scope, "restapi");
}

/* --- updating --- */

/* With another value of such a setting, a host would find no leader lock, and could become a second
 * primary. */
static bool setting_pin(struct site *site, const char *key)
{
    const char *value = site_setting(site, key), *pinned = json_get_text(site->secrets, key);

    if (pinned[0] != '\0' && strcmp(pinned, value) != 0) {
        return site_error_at(site, site->settings, key,
                             "%s was \"%s\", and changing it on a running site can create a second "
                             "primary. If all hosts are stopped, change it in " SITE_SECRETS " too",
                             key, pinned);
    }
    site_set(site->secrets, key, value);
    return true;
}

bool site_secrets_update(struct site *site)
{
    json_t *surplus = site_keep(site, json_copy(site->tokens)), *value;
    const char *name, *host;

    if (!setting_pin(site, "datacenter") || !setting_pin(site, "namespace") ||
        !setting_pin(site, "data_dir") ||
        !token_ensure(site, surplus, "", "operator", SITE_OPERATOR, "") ||
        !token_ensure(site, surplus, "", "monitoring", SITE_MONITORING, "")) {
        return false;
    }
    json_object_foreach(site->hosts, name, value)
    {
        if (!token_ensure(site, surplus, name, "agent", SITE_HOST,
                          host_services(site, name, value))) {
            return false;
        }
        if (site_is_server(value)) {
            site_set(site->servers, json_get_text(value, "address"), name);
        }
    }
    json_object_foreach(site->clusters, name, value)
    {
        if (site_configures_patroni(value) && !passwords_ensure(site, name)) {
            return false;
        }
        for (size_t i = 0; (host = site_item(value, "hosts", i)) != NULL; i++) {
            if (!token_ensure(site, surplus, host, site_format(site, "patroni-%s", name),
                              SITE_PATRONI, name)) {
                return false;
            }
        }
    }
    json_object_foreach(surplus, name, value)
    {
        token_retire(site, name);
    }
    return true;
}

bool site_is_former_server(const struct site *site, const char *address)
{
    const json_t *host = json_object_get(site->hosts, json_get_text(site->servers, address));

    return !site_is_server(host) || strcmp(json_get_text(host, "address"), address) != 0;
}
