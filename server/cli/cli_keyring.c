/* The `keygen` and `keyring` commands, which manage gossip encryption keys. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/json.h"
#include "server/base/random.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

enum {
    KEYGEN_BYTES = 32,
    SERF_STATUS_ALIVE = 1,
    KEYRING_RELAY_FACTOR_MAX = 5 /* maximum value of `keyring -relay-factor`, as in Consul */
};

int cli_keygen(const struct cli_call *call)
{
    char key[KEYGEN_BYTES];
    struct buffer text = {0};

    (void)call;
    random_bytes(key, sizeof(key));
    /* json_put_base64() surrounds the key with quotes, which are left out when it is printed. */
    json_put_base64(&text, slice_from(key, sizeof(key)));
    if (!text.failed) {
        cli_printf("%.*s\n", (int)text.size - 2, text.data + 1);
    }
    buffer_deinit(&text);
    return text.failed ? 1 : 0;
}

/* --- keyring --- */

enum keyring_action {
    KEYRING_LIST,
    KEYRING_LIST_PRIMARY,
    KEYRING_INSTALL,
    KEYRING_USE,
    KEYRING_REMOVE,
    KEYRING_ACTIONS
};

static const struct {
    const char *flag;
    const char *method;
    const char *announcement;
} keyring_actions[KEYRING_ACTIONS] = {
    [KEYRING_LIST] = {"list", "GET", "Gathering installed encryption keys..."},
    [KEYRING_LIST_PRIMARY] = {"list-primary", "GET",
                              "Gathering installed primary encryption keys..."},
    [KEYRING_INSTALL] = {"install", "POST", "Installing new gossip encryption key..."},
    [KEYRING_USE] = {"use", "PUT", "Changing primary gossip encryption key..."},
    [KEYRING_REMOVE] = {"remove", "DELETE", "Removing gossip encryption key..."},
};

static void keyring_print(const json_t *pools, const char *member)
{
    for (size_t i = 0; i < json_array_size(pools); i++) {
        const json_t *pool = json_array_get(pools, i);
        json_t *keys = json_object_get(pool, member);
        const char *key;
        json_t *count;

        if (json_is_true(json_object_get(pool, "WAN"))) {
            cli_printf("\nWAN:\n");
        } else {
            cli_printf("\n%s (LAN):\n", json_get_text(pool, "Datacenter"));
        }
        json_object_foreach(keys, key, count)
        {
            cli_printf("  %s [%d/%d]\n", key, (int)json_integer_value(count),
                       (int)json_integer_value(json_object_get(pool, "NumNodes")));
        }
    }
}

/* As in Consul, an operation succeeds without the members that have failed or left. */
static void keyring_warn_of_absent(const struct cli_call *call)
{
    struct errmsg err;
    json_t *members = cli_fetch(call, "/v1/agent/members", &err);

    if (json_array_size(members) == 0) {
        cli_fprintf(stderr, "warning: cannot list the members; check that none is down\n");
    }
    for (size_t i = 0; i < json_array_size(members); i++) {
        const json_t *member = json_array_get(members, i);

        if (json_integer_value(json_object_get(member, "Status")) != SERF_STATUS_ALIVE) {
            cli_fprintf(
                stderr,
                "warning: %s is down and was not reached; set `encrypt` there to the new key\n",
                json_get_text(member, "Name"));
        }
    }
    json_decref(members);
}

/* Appends the request for the key that `argument` gives, which may be "-" or "@FILE". No base64
 * text has those forms. Prints an error and returns false on failure. */
static bool keyring_put_key(struct buffer *body, const char *argument)
{
    struct buffer bytes = {0};
    struct errmsg err;
    bool good = cli_read_data(argument, &bytes);
    struct slice key = buffer_slice(&bytes);

    if (good && !cli_take_word(&key, &err)) {
        good = cli_fail("Error reading the key: %s:%s", cli_data_name(argument), err.text) == 0;
    } else if (good && key.size == 0) {
        good = cli_fail("Error reading the key: %s is empty", cli_data_name(argument)) == 0;
    } else if (good) {
        json_open(body, '{');
        json_member_string(body, "Key", key);
        buffer_append_char(body, '}');
    }
    buffer_deinit(&bytes);
    return good;
}

static int keyring_run(const struct cli_call *call, enum keyring_action action, const char *path)
{
    struct buffer body = {0};
    struct errmsg err = {""};
    json_t *pools = NULL;
    int rc;

    if (action > KEYRING_LIST_PRIMARY &&
        !keyring_put_key(&body, cli_option(call, keyring_actions[action].flag))) {
        return 1;
    }
    cli_printf("==> %s\n", keyring_actions[action].announcement);
    /* Show the announcement now, because the request takes several seconds if a member does not
     * reply. */
    (void)fflush(stdout);
    if (action <= KEYRING_LIST_PRIMARY) {
        pools = cli_fetch(call, path, &err);
        rc = pools == NULL ? -1 : 0;
        keyring_print(pools, action == KEYRING_LIST ? "Keys" : "PrimaryKeys");
    } else {
        rc = cli_send_buffered(call, keyring_actions[action].method, path, buffer_slice(&body),
                               NULL, &err);
    }
    if (rc != 0) {
        cli_fprintf(stderr, "error: %s\n", err.text);
    } else if (action > KEYRING_LIST_PRIMARY) {
        keyring_warn_of_absent(call);
    }
    json_decref(pools);
    buffer_deinit(&body);
    return rc == 0 ? 0 : 1;
}

int cli_keyring(const struct cli_call *call)
{
    enum keyring_action action = KEYRING_ACTIONS;
    char path[64];

    for (enum keyring_action i = KEYRING_ACTIONS; i-- > 0;) {
        const bool wanted = i <= KEYRING_LIST_PRIMARY
                                ? cli_option_on(call, keyring_actions[i].flag)
                                : cli_option_text(call, keyring_actions[i].flag) != NULL;

        if (wanted && action != KEYRING_ACTIONS && action > KEYRING_LIST_PRIMARY) {
            return cli_fail("Only a single action is allowed");
        }
        action = wanted ? i : action;
    }
    if (action == KEYRING_ACTIONS) {
        return cli_misuse(
            call, "One of -list, -list-primary, -install, -use or -remove must be specified");
    }
    const char *relay = cli_option(call, "relay-factor");
    const long factor = relay == NULL ? 0 : strtol(relay, NULL, 0);
    if (factor < 0 || factor > KEYRING_RELAY_FACTOR_MAX) {
        return cli_fail("Error parsing relay factor: Relay factor must be in range: [0, 5]");
    }
    const bool local = cli_option_on(call, "local-only");
    if (local && action != KEYRING_LIST) {
        return cli_fail("Error validating local-only: local-only can only be set for list "
                        "requests");
    }
    (void)snprintf(path, sizeof(path), "/v1/operator/keyring%s", local ? "?local-only=true" : "");
    if (factor > 0) {
        const size_t size = strlen(path);

        (void)snprintf(path + size, sizeof(path) - size, "%crelay-factor=%ld", local ? '&' : '?',
                       factor);
    }
    return keyring_run(call, action, path);
}
