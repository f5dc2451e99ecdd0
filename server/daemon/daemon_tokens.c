/* Keeps the ACL tokens that were set through the API across reloads and restarts. The later of two
 * choices wins: a saved token replaces the configured one until the configuration gets another.
 *
 * acl-tokens.json maps each token's name to its secret, as in Consul. Two marks accompany a token:
 *
 *     "NAME.saved.HASH": ""       the hash of the secret for which the marks were written
 *     "NAME.replaces.HASH": ""    the hash of the configured token at that time
 *
 * Version 1.2.0 kept the marks when it saved another secret, and such files still exist. The first
 * mark therefore shows whether the second is still true. */

#include <limits.h>
#include <string.h>
#include <unistd.h>

#include "server/daemon/daemon_internal.h"
#include "server/daemon/process.h"
#include "server/state/snapshot/sha256.h"

#define TOKENS_FILE "acl-tokens.json"

struct mark {
    char name[64 + SHA256_TEXT_BYTES];
};

static struct mark mark_of(enum acl_use use, const char *kind, struct slice secret)
{
    char hash[SHA256_TEXT_BYTES + 1];
    struct sha256 sha256;
    struct mark mark;

    sha256_begin(&sha256);
    sha256_add(&sha256, secret.data, secret.size);
    (void)sha256_end(&sha256, hash); /* After a failure, the mark matches none with a hash. */
    (void)snprintf(mark.name, sizeof(mark.name), "%s.%s.%s", acl_use_name(use), kind, hash);
    return mark;
}

static bool has_mark(const json_t *tokens, enum acl_use use, const char *kind, struct slice secret)
{
    const struct mark mark = mark_of(use, kind, secret);

    return json_object_get(tokens, mark.name) != NULL;
}

static bool add_mark(json_t *tokens, enum acl_use use, const char *kind, struct slice secret)
{
    const struct mark mark = mark_of(use, kind, secret);

    return json_object_set_new(tokens, mark.name, json_string("")) == 0;
}

/* Replaces a token and its marks in daemon->tokens, under all of its names. An empty `secret` only
 * removes them. Returns false if memory runs out. */
static bool tokens_put(struct daemon *daemon, enum acl_use use, struct slice secret)
{
    json_t *tokens = daemon->tokens, *value;
    const char *name;
    void *next;

    json_object_foreach_safe(tokens, next, name, value)
    {
        if (acl_use_from(slice_from(name, strcspn(name, "."))) == use) {
            (void)json_object_del(tokens, name); /* The member exists. */
        }
    }
    return secret.size == 0 ||
           (add_mark(tokens, use, "replaces", slice_from_text(daemon->configured_tokens[use])) &&
            add_mark(tokens, use, "saved", secret) &&
            json_object_set_new(tokens, acl_use_name(use),
                                json_stringn(secret.data, secret.size)) == 0);
}

static int tokens_write(const struct daemon *daemon, struct errmsg *err)
{
    char *text = json_dumps(daemon->tokens, JSON_COMPACT);
    const int rc = text == NULL
                       ? errmsg_set(err, -1, "out of memory")
                       : process_write_file(daemon->config->data_dir, TOKENS_FILE, text, err);

    free(text);
    return rc;
}

/* Returns the owned content of the file, which is empty if the file is missing or damaged. */
static json_t *tokens_read(const char *data_dir)
{
    char path[PATH_MAX];

    (void)snprintf(path, sizeof(path), "%s/" TOKENS_FILE, data_dir);
    json_t *tokens = json_load_file(path, 0, NULL);

    if (json_is_object(tokens)) {
        return tokens;
    }
    if (access(path, F_OK) == 0) {
        log_write(LOG_ERROR, "agent",
                  "cannot read the persisted ACL tokens; set them again: file=%s", path);
    }
    json_decref(tokens);
    return json_object();
}

/* Applies one token of `saved`, or lets it lapse, and records the result in daemon->tokens. Returns
 * false if memory runs out. */
static bool token_restore(struct daemon *daemon, const json_t *saved, enum acl_use use,
                          struct slice secret)
{
    const struct slice configured = slice_from_text(daemon->configured_tokens[use]);
    const bool marked = has_mark(saved, use, "saved", secret);

    /* Consul and 1.2.0 use the file only with the setting, so this token may be long forgotten. */
    if (!marked && !daemon->config->persistence_chosen) {
        log_write(LOG_WARN, "agent",
                  "ignoring a token that an earlier program has left in " TOKENS_FILE
                  "; to use it, set acl.enable_token_persistence: token=%s",
                  acl_use_name(use));
        return true;
    }
    /* The removal of the configured token is no other choice, and would leave the agent without
     * one. */
    if (marked && configured.size > 0 && !has_mark(saved, use, "replaces", configured)) {
        log_write(
            LOG_INFO, "agent",
            "the token in the configuration has changed, and replaces the saved one: token=%s",
            acl_use_name(use));
        return tokens_put(daemon, use, SLICE_EMPTY);
    }
    if (configured.size > 0 && !slice_equal(secret, configured)) {
        log_write(LOG_WARN, "agent",
                  "the token in " TOKENS_FILE " overrides the one in the configuration; "
                  "change it with `proconsul acl set-agent-token`: token=%s",
                  acl_use_name(use));
    }
    /* The buffer is large enough for every valid secret. */
    (void)slice_copy_text(secret, daemon->config->acl.tokens[use], ACL_SECRET_BYTES_MAX + 1);
    return tokens_put(daemon, use, secret);
}

static bool tokens_are_kept(const struct config *config)
{
    return config->acl.persist && config->data_dir != NULL;
}

void daemon_tokens_restore(struct daemon *daemon)
{
    const struct config *config = daemon->config;
    json_t *saved = daemon->tokens, *value;
    struct errmsg err = {"out of memory"};
    const char *name;

    memcpy(daemon->configured_tokens, config->acl.tokens, sizeof(config->acl.tokens));
    daemon->tokens = NULL;
    if (!tokens_are_kept(config)) {
        json_decref(saved);
        return;
    }
    saved = saved != NULL ? saved : tokens_read(config->data_dir);
    daemon->tokens = json_copy(saved);
    bool complete = daemon->tokens != NULL;

    json_object_foreach(saved, name, value)
    {
        const enum acl_use use = acl_use_from(slice_from_text(name));

        if (use != ACL_USES && json_string_length(value) > 0 &&
            acl_secret_valid(json_slice(value))) {
            complete &= token_restore(daemon, saved, use, json_slice(value));
        } else if (!json_is_string(value) || json_string_length(value) > 0) {
            log_write(LOG_ERROR, "agent",
                      "ignoring a token in " TOKENS_FILE
                      ", because its type is unknown or its secret is invalid: token=%s",
                      name);
        }
    }
    /* A lapsed token must not return if the configuration or the program is changed back. */
    if (!complete || (!json_equal(daemon->tokens, saved) && tokens_write(daemon, &err) != 0)) {
        log_write(LOG_ERROR, "agent", "cannot update the persisted ACL tokens: %s", err.text);
    }
    json_decref(saved);
}

int daemon_tokens_save(struct daemon *daemon, enum acl_use use, struct slice secret,
                       struct errmsg *err)
{
    struct errmsg reason = {"out of memory"};

    if (!tokens_are_kept(daemon->config) ||
        (tokens_put(daemon, use, secret) && tokens_write(daemon, &reason) == 0)) {
        return 0;
    }
    return errmsg_set(err, -1,
                      "the token is in effect, but could not be saved for a restart: %.300s. "
                      "Repair the disk, and repeat the request",
                      reason.text);
}
