/* Implements the /v1/acl/ endpoints that write tokens, policies and roles, and the bootstrap of
 * ACLs. */

#include "server/api/v1/acl.h"

#include <limits.h>
#include <stdlib.h>
#include <unistd.h>

#include "server/api/v1/acl_secondary.h"
#include "server/base/json_decode.h"
#include "server/base/random.h"
#include "server/base/wall.h"
#include "server/state/tables/site_token.h"

/* --- Writing --- */

/* Looks up the token, policy or role with the ID request->id. An expired token is not found. */
static bool record_find(const struct http_request *request, struct store_txn *txn,
                        struct acl_record *out)
{
    char id[UUID_TEXT_BYTES + 1];

    uuid_format(&request->id, id);
    return acl_find_by_id(txn, acl_kind_of(request), slice_from_text(id), out) &&
           !acl_is_expired(out->expires_ms, wall_now_ms());
}

/* Responds with the record that has been written. If that cannot be read, the client must learn
 * that it exists, so that it does not create a second one. */
static void write_on_done(struct http_request *request, const struct command_result *result)
{
    const bool bootstrap = acl_path_is_below(request, "/v1/acl/bootstrap");
    struct buffer json = {0};
    struct acl_record record;
    struct store_txn txn;

    (void)result;
    store_read_begin(v1_of(request)->store, &txn);
    const bool found = record_find(request, &txn, &record);

    if (found) {
        acl_put_record(&json, &txn, &record, bootstrap ? ACL_VIEW_BOOTSTRAP : ACL_VIEW_WHOLE);
        store_require_memory(&txn, !json.failed);
    }
    const int rc = store_read_end(&txn);

    if (rc != STORE_OK) {
        http_reply_error(request, 500, "%s %s has been written, but cannot be read back: %s",
                         acl_kind_name(acl_kind_of(request)), uuid_text(&request->id).text,
                         store_strerror(rc));
    } else if (found) {
        http_reply_json(request, buffer_slice(&json));
    } else {
        http_reply_text(request, 403, SLICE_LITERAL("ACL not found"));
    }
    buffer_deinit(&json);
}

/* Copies the spelling of a token's accessor ID to `id`, if the token is stored. On failure, sends
 * an error response and returns false. */
static bool token_copy_stored_id(struct http_request *request, char id[UUID_TEXT_BYTES + 1])
{
    struct acl_record stored;
    struct store_txn txn;

    store_read_begin(v1_of(request)->store, &txn);
    if (acl_find_by_id(&txn, ACL_TOKEN, slice_from_text(id), &stored)) {
        (void)slice_copy_text(stored.id, id, UUID_TEXT_BYTES + 1); /* A stored ID is a UUID. */
    }
    return http_read_end(request, &txn);
}

/* Submits an ACL write. If the record has no ID, generates a random one. A new token without a
 * secret also gets a random secret. */
static void write_start(struct http_request *request, enum acl_verb verb, struct acl_record record,
                        void (*done)(struct http_request *, const struct command_result *))
{
    const struct uuid drawn = random_uuid();
    struct buffer *command = http_command(request);
    char id[UUID_TEXT_BYTES + 1], secret[UUID_TEXT_BYTES + 1];
    const bool chosen = uuid_parse(record.id, &request->id);

    if (!chosen) {
        request->id = random_uuid();
    }
    uuid_format(&request->id, id);
    /* Lookups ignore case, but a client expects its token's ID back as it has first written it. */
    if (chosen && record.kind == ACL_TOKEN && (verb == ACL_CREATE || verb == ACL_UPDATE)) {
        (void)slice_copy_text(record.id, id, sizeof(id)); /* It is a UUID. */
        if (!token_copy_stored_id(request, id)) {
            return;
        }
    }
    record.id = slice_from_text(id);
    if (record.name.size == 0 && verb != ACL_UPDATE && verb != ACL_DELETE) {
        uuid_format(&drawn, secret);
        record.name = slice_from_text(secret);
    }
    command_encode_acl(command, verb, &record);
    if (http_check_datacenter(request, 0)) {
        http_write_start(request, command, done);
    }
}

/* Checks that the IDs in the path and the body are consistent. On failure, sends an error response
 * and returns false. */
static bool put_check_id(struct http_request *request, const struct acl_record *record)
{
    const bool token = record->kind == ACL_TOKEN;
    const bool creates = request->rest.size == 0;
    const char *title = token ? "Token Accessor" : record->kind == ACL_ROLE ? "Role" : "Policy";

    if (creates && record->kind == ACL_POLICY && record->id.size > 0) {
        http_reply_error(request, 400,
                         "Bad request: Cannot specify the ID when creating a new policy");
    } else if (!(creates && token) && record->id.size > 0 &&
               !slice_equal(record->id, request->rest)) {
        http_reply_error(request, 400, "Bad request: %s ID in URL and payload do not match", title);
    } else if (!creates && !token && !uuid_parse(request->rest, &request->id)) {
        http_reply_error(request, 500, "%s ID invalid UUID", title);
    } else {
        return creates ||
               acl_check_path_id(request, "Failed acl token lookup by accessor: ", "token");
    }
    return false;
}

/* Decodes the request body into `form`. On failure, sends a 400 response and returns false. */
static bool form_read(struct http_request *request, enum acl_kind kind, struct acl_form *form)
{
    struct errmsg err;
    char prefix[64];

    (void)snprintf(prefix, sizeof(prefix), "Bad request: %s decoding failed", acl_title(kind));
    form->root = http_body_json(request, prefix);
    if (form->root == NULL) {
        return false;
    }
    if (!acl_form_read(form, kind, &err)) {
        http_reply_error(request, 400, "%s: %s", prefix, err.text);
        return false;
    }
    return true;
}

void v1_acl_put(struct http_request *request)
{
    const enum acl_verb verb = request->rest.size == 0 ? ACL_CREATE : ACL_UPDATE;
    struct acl_form form = {0};
    struct errmsg err;

    if (form_read(request, acl_kind_of(request), &form) && put_check_id(request, &form.record)) {
        form.record.id = verb == ACL_UPDATE ? request->rest : form.record.id;
        /* Terraform replaces a token whose expiration time comes back in another zone. */
        form.record.expires_zone_minutes = wall_zone_minutes(form.expiration);
        if (acl_form_check(&form, verb, &err) == 0) {
            write_start(request, verb, form.record, write_on_done);
        } else {
            http_reply_failure(request, 0, err.text);
        }
    }
    acl_form_deinit(&form);
}

void v1_acl_create(struct http_request *request)
{
    if (!acl_secondary_serve(request, acl_kind_of(request))) {
        v1_acl_put(request);
    }
}

/* Appends the token with the ID request->id to `out`, in the format of acl_encode. On failure,
 * sends an error response and returns false. */
static bool clone_fetch(struct http_request *request, struct buffer *out)
{
    struct acl_record record;
    struct store_txn txn;

    store_read_begin(v1_of(request)->store, &txn);
    const bool found = record_find(request, &txn, &record);

    if (found) {
        acl_encode(out, &record);
        store_require_memory(&txn, !out->failed);
    }
    if (!http_read_end(request, &txn)) {
        return false;
    }
    if (!found) {
        http_reply_text(request, 403, SLICE_LITERAL("ACL not found"));
    }
    return found;
}

void v1_acl_clone(struct http_request *request)
{
    struct acl_form form = {0};
    struct buffer bytes = {0};
    struct acl_record copy;

    if (form_read(request, ACL_TOKEN, &form) && acl_check_path_id(request, "", "token") &&
        clone_fetch(request, &bytes)) {
        /* clone_fetch has just encoded these bytes, so decoding them cannot fail. */
        (void)acl_decode(buffer_slice(&bytes), &copy);
        copy.id = copy.name = SLICE_EMPTY;
        copy.created_ms = wall_now_ms();
        if (form.record.description.size > 0) {
            copy.description = form.record.description;
        }
        write_start(request, ACL_CLONE, copy, write_on_done);
    }
    buffer_deinit(&bytes);
    acl_form_deinit(&form);
}

/* What the store says about the record that a request deletes. */
struct deletion {
    bool stored;
    bool site_token;
    bool configured_key;      /* It is this server's acl.tokens.site_key. */
    bool final;               /* A configuration file or a restore must not bring it back. */
    struct buffer dependents; /* The clusters whose primaries would be demoted. */
};

/* Returns true if a leader may create the token again from acl.tokens.initial_management. The
 * description covers a setting that only another server has. */
static bool token_is_configured(const struct acl_settings *settings, const struct acl_record *token)
{
    const struct slice management = slice_from_text(settings->tokens[ACL_USE_MANAGEMENT]);

    return (management.size > 0 && acl_secret_equal(management, token->name)) ||
           slice_equal(token->description, SLICE_LITERAL(ACL_INITIAL_DESCRIPTION)) ||
           slice_equal(token->description, SLICE_LITERAL(ACL_INITIAL_CONSUL_DESCRIPTION));
}

static void deletion_inspect(const struct http_request *request, struct store_txn *txn,
                             struct deletion *out)
{
    const struct acl_settings *settings = &v1_of(request)->config->acl;
    const struct slice key = slice_from_text(settings->tokens[ACL_USE_SITE_KEY]);
    const struct slice id = request->rest;
    struct acl_record record = {0};

    out->stored = acl_find_by_id(txn, acl_kind_of(request), id, &record);
    if (acl_kind_of(request) != ACL_TOKEN) {
        return;
    }
    if (record.expires_ms == ACL_REVOKED_MS) {
        out->final = true;
        return;
    }
    out->site_token = site_token_id_is_issued(txn, id) || site_token_id_is_removal(id);
    out->configured_key = out->stored && slice_equal(record.name, key);
    out->final = site_token_id_is_reserved(id) || token_is_configured(settings, &record);
    const bool of_site = site_token_id_is_reserved(id) || (out->final && key.size > 0);

    /* Consul's clients, such as Vault, expect the deletion of an ordinary token to succeed. */
    if (!of_site && !http_has_param(request, "careful")) {
        return;
    }
    const bool members =
        slice_equal(http_param_value(request, "careful"), SLICE_LITERAL("members"));

    site_token_put_dependents(&out->dependents, txn, id, members);
}

static void deletion_start(struct http_request *request, const struct deletion *deletion)
{
    const struct acl_record revocation = site_token_revocation(request->rest, wall_now_ms());
    const struct acl_record record = {.kind = acl_kind_of(request), .id = request->rest};
    const bool forced = http_has_param(request, "force");

    /* An RPC call succeeds, because agents before 1.15 would report an internal error. */
    if (!deletion->stored && !deletion->site_token && !http_is_call(request)) {
        http_reply_error(request, 404, "Cannot find %s to delete", acl_kind_name(record.kind));
    } else if (deletion->dependents.size > 0 && !forced) {
        http_reply_error(request, 409,
                         "This may demote the primaries or cut off the members of these Patroni "
                         "clusters: %.*s. Give "
                         "Patroni another token and wait for its next cycle, or use -force",
                         (int)deletion->dependents.size, deletion->dependents.data);
    } else if (deletion->configured_key && !forced) {
        http_reply_error(request, 409,
                         "All site tokens would stop working, because acl.tokens.site_key is set "
                         "to this key. Replace the key first, or use -force");
    } else if (deletion->final) {
        write_start(request, ACL_REVOKE, revocation, NULL);
    } else {
        write_start(request, ACL_DELETE, record, NULL);
    }
}

void v1_acl_delete(struct http_request *request)
{
    struct deletion deletion = {0};
    struct store_txn txn;

    store_read_begin(v1_of(request)->store, &txn);
    deletion_inspect(request, &txn, &deletion);
    if (http_read_end(request, &txn) && http_check_datacenter(request, 0)) {
        deletion_start(request, &deletion);
    }
    buffer_deinit(&deletion.dependents);
}

/* --- ACL bootstrap --- */

/* Returns the reset index, which an operator writes to data_dir/acl-bootstrap-reset in order to
 * bootstrap ACLs again. Returns 0 if there is no such file. If `used` is set, the bootstrap has
 * succeeded, and the file is also removed. */
static uint64_t bootstrap_reset_index(const struct http_request *request, bool used)
{
    const char *dir = v1_of(request)->config->data_dir;
    char path[PATH_MAX], text[32] = "";
    FILE *file = dir != NULL && (size_t)snprintf(path, sizeof(path), "%s/acl-bootstrap-reset",
                                                 dir) < sizeof(path)
                     ? fopen(path, "re")
                     : NULL;

    if (file == NULL) {
        return 0;
    }
    text[fread(text, 1, sizeof(text) - 1, file)] = '\0';
    (void)fclose(file); /* The file was only read. */
    if (used) {
        /* If the removal fails, the file is harmless: its index is outdated now and permits no
         * further bootstrap. */
        (void)unlink(path);
    }
    return strtoull(text, NULL, 10);
}

static void bootstrap_on_done(struct http_request *request, const struct command_result *result)
{
    (void)bootstrap_reset_index(request, true);
    log_write(LOG_INFO, "agent.server.acl", "ACL bootstrap completed");
    write_on_done(request, result);
}

/* Creates the first management token, with a random secret if `secret` is empty. Anyone can request
 * this without a token. The function therefore checks locally whether bootstrapping is still
 * allowed, so that requests that are bound to fail do not reach the Raft log. */
static void bootstrap_start(struct http_request *request, struct slice secret)
{
    const struct v1 *v1 = v1_of(request);
    const struct acl_record token = {.kind = ACL_TOKEN,
                                     .name = secret,
                                     .description = SLICE_LITERAL(ACL_BOOTSTRAP_DESCRIPTION),
                                     .created_ms = wall_now_ms(),
                                     .modify_index = bootstrap_reset_index(request, false)};
    struct store_txn txn;
    struct errmsg err;

    store_read_begin(v1->store, &txn);
    int rc = acl_check_bootstrap(&txn, token.modify_index, &err);

    if (rc == 0 && secret.size > 0 && acl_token_id_is_taken(&txn, secret)) {
        rc = errmsg_set(&err, ACL_EINVAL, "Invalid Token: SecretID is already in use");
    }
    if (!http_read_end(request, &txn)) {
        return;
    }
    /* If the configuration specifies a management token, the cluster's first leader creates it, but
     * may not have done so yet. Reject the request anyway, so that no client can bootstrap ACLs
     * before that token exists. */
    if (rc == 0 && token.modify_index == 0 &&
        v1->config->acl.tokens[ACL_USE_MANAGEMENT][0] != '\0') {
        rc = errmsg_set(&err, ACL_EBOOTSTRAPPED,
                        "Permission denied: ACL bootstrap no longer allowed: the configuration has "
                        "a management token");
    }
    if (rc == 0) {
        write_start(request, ACL_BOOTSTRAP, token, bootstrap_on_done);
    } else {
        http_reply_text(request, rc == ACL_EBOOTSTRAPPED ? 403 : 500, slice_from_text(err.text));
    }
}

void v1_acl_bootstrap(struct http_request *request)
{
    static const struct json_field fields[] = {{"BootstrapSecret", JSON_FIELD_STRING, 0},
                                               JSON_FIELD_OTHERS};
    struct slice secret = SLICE_EMPTY;
    struct errmsg err;

    if (acl_is_secondary(v1_of(request)->config)) {
        http_reply_error(request, 401,
                         "ACL support disabled: bootstrap the primary datacenter, %s, instead",
                         v1_of(request)->config->primary_datacenter);
        return;
    }
    if (request->body.size == 0) {
        bootstrap_start(request, secret);
        return;
    }
    json_t *root = http_body_json(request, "Request decoding failed");

    if (root == NULL) {
        return;
    }
    /* An RPC call has further members. In an HTTP request, another member may be a misspelling. */
    if (!json_decode(root, "api.BootstrapRequest", fields, http_is_call(request) ? 2 : 1, &secret,
                     &err)) {
        http_reply_error(request, 400, "Request decoding failed: %s", err.text);
    } else if (acl_check_chosen_id(secret, "BootstrapSecret", &err) != 0) {
        http_reply_failure(request, 0, err.text);
    } else {
        bootstrap_start(request, secret);
    }
    json_decref(root);
}
