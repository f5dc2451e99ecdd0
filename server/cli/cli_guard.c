/* Asks the servers (server/api/v1/harm.c) whether a command would harm a running cluster. */

#include "server/cli/cli_guard.h"

#include "kv/catalog/instance_view.h"
#include "kv/util/percent.h"
#include "server/base/json.h"
#include "server/cli/core/cli_client.h"
#include "server/state/patroni/patroni_read.h"

/* A repair may be what the servers are waiting for, so it does not wait long for them. */
enum { GUARD_SILENCE_S = 2 };

static bool guard_asks(const struct cli_guard *guard)
{
    return !guard->unanswered && !cli_option_on(guard->call, "force");
}

static void guard_warn(struct cli_guard *guard, const char *reason)
{
    if (reason != NULL && !guard->warned) {
        (void)cli_fail("Warning: cannot check whether this harms a running Patroni cluster: %s.",
                       reason);
    }
    guard->warned = true;
}

/* Returns why there is no review, or NULL if the command's own request will fail in the same way.
 */
static const char *failure_reason(const struct cli_response *response, const struct errmsg *err)
{
    const struct slice body = buffer_slice(&response->body);

    if (response->timed_out) {
        return "no server has responded within 2 s";
    }
    if (response->status == 200 || response->status == 404 || response->status == 501) {
        return "that needs Proconsul's agent, and servers of version 1.4.0 or later";
    }
    if (response->unreachable || slice_starts_with(body, SLICE_LITERAL("Permission denied")) ||
        slice_starts_with(body, SLICE_LITERAL("ACL not found"))) {
        return NULL;
    }
    return err->text;
}

/* Sends the request for `path`, which it takes. Returns the review, which the caller releases, or
 * NULL with a message in `err`. The caller frees response->body. */
static json_t *guard_request(const struct cli_call *call, struct buffer *path, struct slice body,
                             unsigned silence_s, struct cli_response *response, struct errmsg *err)
{
    json_t *review = NULL;

    buffer_append_char(path, 0);
    const struct cli_request request = {.method = "POST",
                                        .path = path->data,
                                        .body = body,
                                        .body_fd = -1,
                                        .response_fd = -1,
                                        .silence_s = silence_s};

    if (!path->failed && cli_send(call, &request, response, err) == 0) {
        review = cli_parse_response(path->data, buffer_slice(&response->body), err);
    }
    buffer_deinit(path);
    return review;
}

/* Calls guard_request, and prints the result. `subject` may be empty. */
static void guard_ask(struct cli_guard *guard, const struct cli_call *call, struct buffer *path,
                      struct slice body, struct slice subject)
{
    struct cli_response response = {0};
    struct errmsg err = {"out of memory"};
    json_t *review = guard_request(call, path, body, GUARD_SILENCE_S, &response, &err), *harm;
    size_t i;

    json_array_foreach(json_object_get(review, "Harms"), i, harm)
    {
        guard->refuses = true;
        (void)cli_fail("Error! %.*s%sThe Patroni cluster %s is running. %s", (int)subject.size,
                       subject.data, subject.size > 0 ? ": " : "", json_get_text(harm, "Cluster"),
                       json_get_text(harm, "Summary"));
    }
    guard->unanswered = !json_is_array(json_object_get(review, "Harms"));
    if (json_object_get(review, "Unchecked") != NULL) {
        guard_warn(guard, json_get_text(review, "Unchecked"));
    } else if (guard->unanswered) {
        guard_warn(guard, failure_reason(&response, &err));
    }
    json_decref(review);
    buffer_deinit(&response.body);
}

void cli_guard_key(struct cli_guard *guard, enum harm_action action, struct slice key,
                   struct slice value)
{
    const bool recurse = action == HARM_DELETE_ALL;
    struct harm_change change = {.action = action, .value = value};
    struct buffer path = {0};
    struct slice prefix;

    /* Most keys are not named like Patroni's, and cost no request. */
    if (!guard_asks(guard) || (!recurse && !patroni_key_split(key, &prefix, &change.suffix)) ||
        harm_decide(HARM_MAY_RUN, &change) == NULL) {
        return;
    }
    buffer_append_text(&path, "/v1/internal/ui/harm/keys?key=");
    percent_encode(&path, key, PERCENT_UNRESERVED);
    if (action != HARM_WRITE) {
        buffer_append_text(&path, recurse ? "&recurse" : "&delete");
    }
    guard_ask(guard, guard->call, &path, value, key);
}

void cli_guard_service(struct cli_guard *guard, const char *id, bool alone)
{
    /* An agent changes its own services, whichever datacenter the command names. */
    const struct cli_call local = cli_call_without(guard->call, "datacenter");
    const char *name = id != NULL ? id : "";
    struct buffer path = {0};

    if (guard_asks(guard)) {
        buffer_printf(&path, "/v1/internal/ui/harm/services?%sid=", alone ? "alone&" : "");
        cli_put_escaped(&path, name);
        guard_ask(guard, &local, &path, SLICE_EMPTY, slice_from_text(name));
    }
}

static bool has_tag(const json_t *tags, struct slice tag)
{
    for (size_t i = 0; i < json_array_size(tags); i++) {
        if (slice_equal_nocase(json_slice(json_array_get(tags, i)), tag)) {
            return true;
        }
    }
    return false;
}

/* Returns true if each name for the primary that `old` gives still leads to the same place. */
static bool keeps_names(const json_t *old, const json_t *definition)
{
    const json_t *tags = json_object_get(old, "Tags");
    bool keeps =
        slice_equal_nocase(json_get_slice(old, "Service"),
                           json_slice(json_find(definition, "name"))) &&
        slice_equal(json_get_slice(old, "Address"), json_slice(json_find(definition, "address"))) &&
        json_get_u64(old, "Port") == (uint64_t)json_integer_value(json_find(definition, "port"));

    for (size_t i = 0; keeps && i < json_array_size(tags); i++) {
        const struct slice tag = json_slice(json_array_get(tags, i));

        keeps = !instance_is_leader_tag(tag) || has_tag(json_find(definition, "tags"), tag);
    }
    return keeps;
}

void cli_guard_registration(struct cli_guard *guard, const char *id, const json_t *definition,
                            bool alone)
{
    struct buffer path = {0};
    struct errmsg ignored; /* The agent lacks the service, or the registration will fail too. */

    if (!guard_asks(guard)) {
        return;
    }
    buffer_append_text(&path, "/v1/agent/service/");
    cli_put_escaped(&path, id);
    json_t *old =
        cli_read(guard->call, &path, GUARD_SILENCE_S, &(struct cli_response){0}, &ignored);

    if (json_is_object(old) && !keeps_names(old, definition)) {
        cli_guard_service(guard, id, alone);
    }
    json_decref(old);
}

bool cli_guard_permits(const struct cli_guard *guard)
{
    return !guard->refuses ||
           cli_fail("Nothing was changed. If you accept this effect, repeat the command with "
                    "-force before its arguments.") == 0;
}

bool cli_guard_undo(const struct cli_call *call, struct slice key, struct slice value)
{
    struct cli_guard guard = {.call = call};
    struct cli_response response = {0};
    struct errmsg err = {"out of memory"};
    struct buffer path = {0};
    struct slice prefix;

    if (!patroni_key_split(key, &prefix, &(struct slice){0}) ||
        (cli_option_on(call, "force") && !harm_key_may_forbid_undo(key, &prefix))) {
        return true;
    }
    buffer_append_text(&path, "/v1/internal/ui/harm/keys?undo&key=");
    percent_encode(&path, key, PERCENT_UNRESERVED);
    json_t *review = guard_request(call, &path, value, 0, &response, &err);
    const json_t *harms = json_object_get(review, "Harms");
    bool permitted = false;

    if (!json_is_array(harms)) {
        (void)cli_fail("Error! Nothing was changed, because the check for harm to a Patroni "
                       "cluster has failed: %s",
                       err.text);
    } else if (json_object_get(review, "Refusal") != NULL) {
        (void)cli_fail("Error! %.*s: %s", (int)key.size, key.data,
                       json_get_text(review, "Refusal"));
    } else {
        guard.refuses = json_array_size(harms) > 0 && !cli_option_on(call, "force");
        for (size_t i = 0; guard.refuses && i < json_array_size(harms); i++) {
            const json_t *harm = json_array_get(harms, i);

            (void)cli_fail("Error! The key belongs to the Patroni cluster %s. %s",
                           json_get_text(harm, "Cluster"), json_get_text(harm, "Summary"));
        }
        permitted = cli_guard_permits(&guard);
    }
    json_decref(review);
    buffer_deinit(&response.body);
    return permitted;
}
