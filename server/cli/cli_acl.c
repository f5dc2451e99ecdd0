/* The `acl` commands. Tokens, policies and roles share the same handlers. */

#include "server/cli/cli_acl.h"

#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/cli/core/cli_client.h"
#include "server/state/json/policy.h"
#include "server/state/tables/site_token.h"

enum { ACL_ID_BYTES = 37 };

static const struct acl_noun *noun_of(const struct cli_call *call)
{
    return strstr(call->name, "policy") != NULL ? POLICY
           : strstr(call->name, "role") != NULL ? ROLE
                                                : TOKEN;
}

/* --- requests --- */

/* Sends one request. Takes ownership of `body`, which may be NULL. Returns the response as a value
 * to release with json_decref, or prints `failure` and the reason and returns NULL. */
static json_t *acl_request(const struct cli_call *call, const char *method, const char *path,
                           json_t *body, const char *failure)
{
    char *text = body == NULL ? NULL : json_dumps(body, JSON_COMPACT);
    struct cli_response response = {0};
    struct errmsg err = {""};
    json_t *root = NULL;

    if (cli_send_buffered(call, method, path, text == NULL ? SLICE_EMPTY : slice_from_text(text),
                          &response, &err) == 0) {
        root = cli_parse_response(path, buffer_slice(&response.body), &err);
    }
    if (root == NULL) {
        (void)cli_fail("%s: %s", failure, err.text);
    }
    free(text);
    json_decref(body);
    buffer_deinit(&response.body);
    return root;
}

/* Like acl_request, but prints the record or list in the response. Returns the exit status. */
static int acl_show(const struct cli_call *call, const char *method, const char *path, json_t *body,
                    const char *failure)
{
    json_t *root = acl_request(call, method, path, body, failure);

    if (root == NULL) {
        return 1;
    }
    if (cli_wants_json(call)) {
        cli_print_json(root);
    } else if (json_is_object(root)) {
        cli_acl_print_record(call, noun_of(call), root, false);
        if (cli_option_on(call, "expanded")) {
            cli_acl_print_expansion(call, root);
        }
        (void)putchar('\n');
    } else {
        for (size_t i = 0; i < json_array_size(root); i++) {
            (void)fputs(i > 0 && noun_of(call) == TOKEN ? "\n" : "", stdout);
            cli_acl_print_record(call, noun_of(call), json_array_get(root, i), true);
        }
        (void)putchar('\n');
    }
    json_decref(root);
    return 0;
}

/* --- resolving -id and -name --- */

/* Finds a token, policy or role and stores its ID in `id`. Searches by ID prefix or, if `prefix` is
 * NULL, by `name`. Unless exactly one record matches, prints an error and returns false. */
static bool find_id(const struct cli_call *call, const struct acl_noun *noun, const char *prefix,
                    const char *name, char id[ACL_ID_BYTES])
{
    struct errmsg err;
    char path[32];
    size_t found = 0;

    if (prefix != NULL && noun == TOKEN && strcmp(prefix, "anonymous") == 0) {
        prefix = "00000000-0000-0000-0000-000000000002";
    }
    /* The servers do not store site tokens, so the list does not contain them. */
    if (prefix != NULL && noun == TOKEN && site_token_id_is_reserved(slice_from_text(prefix))) {
        (void)snprintf(id, ACL_ID_BYTES, "%s", prefix);
        return true;
    }
    (void)snprintf(path, sizeof(path), "/v1/acl/%s", noun->many);
    json_t *all = cli_fetch(call, path, &err);

    for (size_t i = 0; i < json_array_size(all); i++) {
        const json_t *one = json_array_get(all, i);

        if (prefix != NULL ? strncmp(json_get_text(one, noun->id), prefix, strlen(prefix)) == 0
                           : strcmp(json_get_text(one, "Name"), name) == 0) {
            (void)snprintf(id, ACL_ID_BYTES, "%s", json_get_text(one, noun->id));
            found++;
        }
    }
    if (found > 1) {
        (void)errmsg_set(&err, 0, "Partial %s ID is not unique", noun->one);
    } else if (all != NULL) {
        (void)errmsg_set(&err, 0, "No such %s %s %s", noun->one,
                         prefix != NULL ? "ID with prefix:" : "with name",
                         prefix != NULL ? prefix : name);
    }
    json_decref(all);
    return found == 1 || cli_fail("Error determining %s ID: %s", noun->one, err.text) == 0;
}

/* The token, policy or role that -id or -name selects, with its URL path and the prefix for error
 * messages about it. */
struct acl_target {
    char id[ACL_ID_BYTES];
    char path[96];
    char failure[96];
};

/* Finds the token, policy or role that -id or -name selects, and fills in `out`. `suffix` is
 * appended to the record's URL path. `verb`, such as "Error updating", starts the error prefix in
 * `out->failure`. Prints an error and returns false if the record cannot be identified. */
static bool target_find(const struct cli_call *call, const char *verb, const char *suffix,
                        struct acl_target *out)
{
    const struct acl_noun *noun = noun_of(call);
    const char *accessor = cli_option_text(call, "accessor-id");
    const char *prefix = accessor != NULL ? accessor : cli_option_text(call, "id");
    const char *name = cli_option_text(call, "name");

    if (prefix == NULL && name == NULL) {
        (void)cli_fail("Must specify %s",
                       noun == TOKEN ? "the -id parameter" : "either the -id or -name parameters");
        return false;
    }
    if (!find_id(call, noun, prefix, name, out->id)) {
        return false;
    }
    (void)snprintf(out->path, sizeof(out->path), "/v1/acl/%s/%s%s", noun->one, out->id, suffix);
    (void)snprintf(out->failure, sizeof(out->failure), "%s %s \"%s\"", verb, noun->one, out->id);
    return true;
}

/* --- building a record from options --- */

/* Appends `item` to the array `member`, creating the array if needed. Takes ownership of `item`. */
static void record_add(json_t *record, const char *member, json_t *item)
{
    if (!json_is_array(json_object_get(record, member))) {
        (void)json_object_set_new(record, member, json_array());
    }
    (void)json_array_append_new(json_object_get(record, member), item);
}

/* Parses "name" or "name:dc1,dc2" into a new JSON object. */
static json_t *service_identity(const char *text)
{
    size_t size = strcspn(text, ":");
    json_t *identity = json_pack("{s:s%}", "ServiceName", text, size);

    for (text += size; *text != '\0'; text += size) {
        size = strcspn(++text, ",");
        record_add(identity, "Datacenters", json_stringn(text, size));
    }
    return identity;
}

/* Returns a new JSON object for the templated policy `name`, with the variables of all -var
 * options. Prints an error and returns NULL if one is malformed. */
static json_t *templated_policy(const struct cli_call *call, const char *name)
{
    json_t *item = json_pack("{s:s}", "TemplateName", name);
    const char *variable;

    for (size_t position = 0; (variable = cli_option_next(call, "var", &position)) != NULL;) {
        if (strncmp(variable, "name:", strlen("name:")) != 0) {
            json_decref(item);
            (void)cli_fail("Malformed -var argument: \"%s\". The only variable is name:VALUE",
                           variable);
            return NULL;
        }
        (void)json_object_set_new(item, "TemplateVariables",
                                  json_pack("{s:s}", "name", variable + strlen("name:")));
    }
    return item;
}

/* Sets a policy's rules from the option's `value`, and prints their warnings. Errors in the rules
 * are left to the server, whose version may differ. Returns false after printing an error. */
static bool record_take_rules(json_t *record, const char *value)
{
    struct buffer bytes = {0}, compiled = {0};
    json_t *warnings = json_array();
    struct errmsg err;
    struct slice text;
    bool good = cli_read_text(value, &bytes, &text);

    if (good && json_object_set_new(record, "Rules", json_stringn(text.data, text.size)) != 0) {
        good = cli_fail("Error! Out of memory") == 0;
    }
    if (good && policy_compile(text, POLICY_NEW, &compiled, warnings, &err) == 0) {
        for (size_t i = 0; i < json_array_size(warnings); i++) {
            cli_fprintf(stderr, "Warning: %s\n", json_string_value(json_array_get(warnings, i)));
        }
    }
    json_decref(warnings);
    buffer_deinit(&compiled);
    buffer_deinit(&bytes);
    return good;
}

/* Like cli_read_text, for a token. */
static bool acl_read_secret(const char *argument, struct buffer *bytes, struct slice *secret)
{
    struct errmsg err;

    if (!cli_read_data(argument, bytes)) {
        return false;
    }
    *secret = buffer_slice(bytes);
    if (!cli_take_word(secret, &err)) {
        return cli_fail("Error! %s:%s", cli_data_name(argument), err.text) == 0;
    }
    /* Only an empty argument asks for no token. An empty file is what a failed command leaves. */
    return secret->size > 0 || argument[0] == 0 ||
           cli_fail("Error! %s is empty, but must have a token", cli_data_name(argument)) == 0;
}

/* Sets a token's secret from the option's `value`. Returns false after printing an error. */
static bool record_take_secret(json_t *record, const char *value)
{
    struct buffer bytes = {0};
    struct slice secret;
    bool good = acl_read_secret(value, &bytes, &secret);

    if (good && secret.size > 0 &&
        json_object_set_new(record, "SecretID", json_stringn(secret.data, secret.size)) != 0) {
        good = cli_fail("Error! Out of memory") == 0;
    }
    buffer_deinit(&bytes);
    return good;
}

/* Applies one command-line option to `record`, the JSON of a token, policy or role. Prints an error
 * and returns false if the value is invalid. */
static bool record_take(const struct cli_call *call, json_t *record, const char *option,
                        const char *value)
{
    static const char *const texts[][2] = {{"name", "Name"},
                                           {"description", "Description"},
                                           {"accessor", "AccessorID"},
                                           {"expires-ttl", "ExpirationTTL"}};
    /* -append-X and -replace-X add the same item as -X. acl_update has cleared the lists to
     * replace. */
    if (strncmp(option, "append-", strlen("append-")) == 0 ||
        strncmp(option, "replace-", strlen("replace-")) == 0) {
        option = strchr(option, '-') + 1;
    }
    const char *links = option[0] == 'p' ? "Policies" : "Roles";
    const char *colon = strchr(value, ':');
    char id[ACL_ID_BYTES] = "";
    bool good = true;

    for (size_t i = 0; i < ARRAY_COUNT(texts); i++) {
        if (strcmp(option, texts[i][0]) == 0) {
            (void)json_object_set_new(record, texts[i][1], json_string(value));
        }
    }
    if (strcmp(option, "rules") == 0) {
        good = record_take_rules(record, value);
    } else if (strcmp(option, "secret") == 0) {
        good = record_take_secret(record, value);
    } else if (strcmp(option, "valid-datacenter") == 0) {
        record_add(record, "Datacenters", json_string(value));
    } else if (strcmp(option, "policy-name") == 0 || strcmp(option, "role-name") == 0) {
        record_add(record, links, json_pack("{s:s}", "Name", value));
    } else if (strcmp(option, "policy-id") == 0 || strcmp(option, "role-id") == 0) {
        good = find_id(call, option[0] == 'p' ? POLICY : ROLE, value, "", id);
        record_add(record, links, json_pack("{s:s}", "ID", id));
    } else if (strcmp(option, "templated-policy") == 0) {
        json_t *item = templated_policy(call, value);

        good = item != NULL;
        record_add(record, "TemplatedPolicies", item);
    } else if (strcmp(option, "service-identity") == 0) {
        record_add(record, "ServiceIdentities", service_identity(value));
    } else if (strcmp(option, "node-identity") == 0 && colon != NULL) {
        record_add(record, "NodeIdentities",
                   json_pack("{s:s%, s:s}", "NodeName", value, (size_t)(colon - value),
                             "Datacenter", colon + 1));
    } else if (strcmp(option, "node-identity") == 0) {
        good = cli_fail("Malformed -node-identity argument: \"%s\"", value) == 0;
    }
    return good;
}

/* Applies all options to `record`, sends it with PUT and prints the response. Takes ownership of
 * `record`. Returns the exit status. */
static int record_put(const struct cli_call *call, const char *path, json_t *record,
                      const char *failure)
{
    for (size_t i = 0; i < call->given_count; i++) {
        if (!record_take(call, record, call->given[i].option->name, call->given[i].value)) {
            json_decref(record);
            return 1;
        }
    }
    return acl_show(call, "PUT", path, record, failure);
}

/* --- commands --- */

static int acl_bootstrap(const struct cli_call *call)
{
    struct buffer source = {0}, bytes = {0};
    struct slice secret;
    json_t *body = NULL;

    if (call->argc > 0) {
        buffer_printf(&source, "%s%s", strcmp(call->argv[0], "-") == 0 ? "" : "@", call->argv[0]);
        buffer_append_char(&source, 0);
        if (!source.failed && acl_read_secret(source.data, &bytes, &secret)) {
            body = json_pack("{s:s%}", "BootstrapSecret", secret.data, secret.size);
        }
        buffer_deinit(&source);
        buffer_deinit(&bytes);
        if (body == NULL) {
            return cli_fail("Failed to read a secret ID from %s", call->argv[0]);
        }
    }
    return acl_show(call, "PUT", "/v1/acl/bootstrap", body, "Failed ACL bootstrapping");
}

static int acl_create(const struct cli_call *call)
{
    static const char *const grants[] = {"policy-name",     "policy-id",        "role-name",
                                         "role-id",         "service-identity", "node-identity",
                                         "templated-policy"};
    const struct acl_noun *noun = noun_of(call);
    bool granted = noun == POLICY;
    char path[32], failure[32];

    if (noun != TOKEN && cli_option_text(call, "name") == NULL) {
        return cli_misuse(call, "Missing require '-name' flag");
    }
    for (size_t i = 0; i < ARRAY_COUNT(grants); i++) {
        granted = granted || cli_option(call, grants[i]) != NULL;
    }
    if (!granted) {
        return cli_fail("Cannot create a %s without specifying -policy-name, -policy-id, "
                        "%s-service-identity, or -node-identity at least once",
                        noun->one, noun == TOKEN ? "-role-name, -role-id, " : "");
    }
    (void)snprintf(path, sizeof(path), "/v1/acl/%s", noun->one);
    (void)snprintf(failure, sizeof(failure), "Failed to create new %s", noun->one);
    return record_put(call, path,
                      cli_option_on(call, "local") ? json_pack("{s:b}", "Local", 1) : json_object(),
                      failure);
}

/* Updates a record. As in Consul 1.15 and later, a token's list is replaced only if an option names
 * its new items and the matching -merge option is not given. Policies and roles keep their existing
 * fields unless -no-merge is given. */
static int acl_update(const struct cli_call *call)
{
    struct acl_target target;
    struct errmsg err = {"out of memory"};

    if (!target_find(call, "Error updating", "", &target)) {
        return 1;
    }
    json_t *record =
        cli_option_on(call, "no-merge") ? json_object() : cli_fetch(call, target.path, &err);

    if (record == NULL) {
        return cli_fail("%s: %s", target.failure, err.text);
    }
    for (size_t i = 0; i < ACL_LISTS && noun_of(call) == TOKEN; i++) {
        if ((cli_option(call, acl_lists[i].options[0]) != NULL ||
             cli_option(call, acl_lists[i].options[1]) != NULL) &&
            !cli_option_on(call, acl_lists[i].merge_option)) {
            (void)json_object_del(record, acl_lists[i].member);
        }
    }
    if (cli_option(call, "valid-datacenter") != NULL) {
        (void)json_object_del(record, "Datacenters");
    }
    return record_put(call, target.path, record, target.failure);
}

static int acl_clone(const struct cli_call *call)
{
    struct acl_target target;

    return target_find(call, "Error cloning", "/clone", &target)
               ? record_put(call, target.path, json_object(), target.failure)
               : 1;
}

static int acl_read(const struct cli_call *call)
{
    struct acl_target target;
    const bool expanded = cli_option_on(call, "expanded");

    if (cli_option_on(call, "self") && expanded) {
        return cli_fail("Cannot use both -expanded and -self. Use -expanded with -accessor-id.");
    }
    if (cli_option_on(call, "self")) {
        return acl_show(call, "GET", "/v1/acl/token/self", NULL, "Error reading token");
    }
    return target_find(call, "Error reading", expanded ? "?expanded" : "", &target)
               ? acl_show(call, "GET", target.path, NULL, target.failure)
               : 1;
}

static int acl_list(const struct cli_call *call)
{
    char path[32], failure[48];

    (void)snprintf(path, sizeof(path), "/v1/acl/%s", noun_of(call)->many);
    (void)snprintf(failure, sizeof(failure), "Failed to retrieve the %s list", noun_of(call)->one);
    return acl_show(call, "GET", path, NULL, failure);
}

static int acl_delete(const struct cli_call *call)
{
    const char *query = "";
    struct acl_target target;
    struct errmsg err;

    if (noun_of(call) == TOKEN) {
        query = cli_option_on(call, "force") ? "?force" : "?careful";
    }
    if (!target_find(call, "Error deleting", query, &target)) {
        return 1;
    }
    if (cli_send_buffered(call, "DELETE", target.path, SLICE_EMPTY, NULL, &err) != 0) {
        return cli_fail("%s: %s", target.failure, err.text);
    }
    cli_printf("%s \"%s\" deleted successfully\n", noun_of(call)->title, target.id);
    return 0;
}

static int acl_set_agent_token(const struct cli_call *call)
{
    struct buffer bytes = {0}, body = {0};
    struct slice secret = SLICE_EMPTY;
    struct errmsg err;
    char path[64];

    if (call->argc < 2) {
        return cli_fail("Error! Missing %s",
                        call->argc == 0 ? "TYPE and TOKEN arguments" : "TOKEN argument");
    }
    const char *type = call->argv[0];
    const bool recovery = strcmp(type, "master") == 0 || strcmp(type, "recovery") == 0 ||
                          strcmp(type, "agent_recovery") == 0;

    if (!recovery && strcmp(type, "default") != 0 && strcmp(type, "agent") != 0 &&
        strcmp(type, "replication") != 0 && strcmp(type, "dns") != 0 &&
        strcmp(type, "config_file_service_registration") != 0) {
        return cli_fail("Unknown token type");
    }
    int status = acl_read_secret(call->argv[1], &bytes, &secret) ? 0 : 1;

    /* Overwrite the secret in argv, because other users can read this process's arguments, for
     * example with ps. */
    memset(call->argv[1], 'x', strlen(call->argv[1]));
    json_open(&body, '{');
    json_member_string(&body, "Token", secret);
    buffer_append_char(&body, '}');
    (void)snprintf(path, sizeof(path), "/v1/agent/token/%s", recovery ? "agent_master" : type);
    if (status == 0 && cli_send_buffered(call, "PUT", path, buffer_slice(&body), NULL, &err) != 0) {
        status = cli_fail("Failed to set ACL token \"%s\": %s", type, err.text);
    } else if (status == 0) {
        cli_printf("ACL token \"%s\" set successfully\n", type);
    }
    buffer_deinit(&bytes);
    buffer_deinit(&body);
    return status;
}

static int acl_replication_show(const struct cli_call *call)
{
    static const char *const members[] = {"SourceDatacenter", "ReplicationType", "LastSuccess",
                                          "LastError", "LastErrorMessage"};
    json_t *status =
        acl_request(call, "GET", "/v1/acl/replication", NULL, "Error reading the status");

    if (status == NULL) {
        return 1;
    }
    const bool enabled = json_is_true(json_object_get(status, "Enabled"));
    const bool running = json_is_true(json_object_get(status, "Running"));

    cli_printf("%-18s%s\n", "State:",
               !enabled  ? "primary datacenter"
               : running ? "running"
                         : "stopped");
    for (size_t i = 0; i < ARRAY_COUNT(members); i++) {
        const char *text = json_slice(json_object_get(status, members[i])).data;

        if (text[0] != '\0' && strncmp(text, "0001-", strlen("0001-")) != 0) {
            cli_printf("%s:%*s%s\n", members[i], 17 - (int)strlen(members[i]), "", text);
        }
    }
    json_decref(status);
    return enabled && !running ? 2 : 0;
}

static int acl_replication_continue(const struct cli_call *call)
{
    const bool dry = cli_option_on(call, "dry-run");
    json_t *counts = acl_request(
        call, "PUT", dry ? "/v1/acl/replication/resume?dry-run" : "/v1/acl/replication/resume",
        NULL, "Error resuming ACL replication");

    if (counts == NULL) {
        return 1;
    }
    cli_printf(dry ? "Resuming would write %lld and remove %lld ACL records\n"
                   : "ACL replication resumed: %lld records written, %lld removed\n",
               json_integer_value(json_object_get(counts, "Written")),
               json_integer_value(json_object_get(counts, "Removed")));
    json_decref(counts);
    return 0;
}

int cli_login(const struct cli_call *call)
{
    return cli_fail("%s: Proconsul has no auth methods. Create tokens with `acl token create` and "
                    "revoke them with `acl token delete`.",
                    call->name);
}

/* --- tables --- */

/* clang-format off */
#define SHOW CLI_FORMAT, {"meta", CLI_SWITCH, NULL, "Also prints the hash and Raft indexes."}
#define ID {"id", CLI_TEXT, NULL, "ID of the object, or a unique prefix of the ID."}
#define TOKEN_ID {"accessor-id", CLI_TEXT, NULL, "Accessor ID of the token, or a unique prefix of the ID."}, \
    {"id", CLI_TEXT, NULL, "Same as -accessor-id."}
#define VARIABLE {"var", CLI_TEXT, "name:value", "Variable of the templated policy, such as name:web."}
#define TEMPLATE {"templated-policy", CLI_TEXT, "name", "Templated policy to attach, such as builtin/dns."}, VARIABLE
#define NAME {"name", CLI_TEXT, NULL, "Name of the policy or role."}
#define DESCRIPTION {"description", CLI_TEXT, NULL, "Free-form description."}
#define NO_MERGE {"no-merge", CLI_SWITCH, NULL, "Clears the fields that are not specified."}
#define RULES DESCRIPTION, \
    {"rules", CLI_TEXT, NULL, "Policy rules, @FILE to read a file, or - to read standard input."}, \
    {"valid-datacenter", CLI_TEXT, "name", "Limits the policy to a datacenter. Can be repeated."}
#define HOLDER DESCRIPTION, \
    {"policy-id", CLI_TEXT, "id", "ID of a policy to attach. Can be repeated."}, \
    {"policy-name", CLI_TEXT, "name", "Name of a policy to attach. Can be repeated."}, \
    {"service-identity", CLI_TEXT, "name:dc,...", "Service identity to attach. Can be repeated."}, \
    {"node-identity", CLI_TEXT, "name:dc", "Node identity to attach. Can be repeated."}
#define ROLES {"role-id", CLI_TEXT, "id", "ID of a role to attach. Can be repeated."}, \
    {"role-name", CLI_TEXT, "name", "Name of a role to attach. Can be repeated."}
/* clang-format on */

static const struct cli_option show_options[] = {SHOW, {0}};
static const struct cli_option named_options[] = {ID, NAME, SHOW, {0}};
static const struct cli_option policy_create_options[] = {NAME, RULES, SHOW, {0}};
static const struct cli_option policy_update_options[] = {ID, NAME, RULES, NO_MERGE, SHOW, {0}};
static const struct cli_option role_create_options[] = {NAME, HOLDER, TEMPLATE, SHOW, {0}};
static const struct cli_option role_update_options[] = {ID,       NAME, HOLDER, TEMPLATE,
                                                        NO_MERGE, SHOW, {0}};
static const struct cli_option token_clone_options[] = {TOKEN_ID, DESCRIPTION, SHOW, {0}};
static const struct cli_option token_delete_options[] = {
    TOKEN_ID,
    {"force", CLI_SWITCH, NULL, "Delete the token even if that demotes a Patroni primary."},
    {0}};
static const struct cli_option token_read_options[] = {
    TOKEN_ID,
    {"expanded", CLI_SWITCH, NULL, "Also prints the token's roles and the rules of its policies."},
    {"self", CLI_SWITCH, NULL, "Reads the token that is used for this request."},
    SHOW,
    {0}};
static const struct cli_option token_create_options[] = {
    HOLDER,
    ROLES,
    TEMPLATE,
    {"accessor", CLI_TEXT, "uuid", "Accessor ID of the token. Default: a random UUID."},
    {"secret", CLI_TEXT, "uuid",
     "Secret ID of the token, @FILE to read a file, or - to read standard input. Default: a random "
     "UUID."},
    {"local", CLI_SWITCH, NULL, "Marks the token as local to this datacenter."},
    {"expires-ttl", CLI_DURATION, NULL, "Lifetime of the token, at least 1m."},
    SHOW,
    {0}};
static const struct cli_option token_update_options[] = {
    TOKEN_ID,
    HOLDER,
    ROLES,
    {"append-policy-id", CLI_TEXT, "id", "Like -policy-id, but keeps the existing policies."},
    {"append-policy-name", CLI_TEXT, "name", "Like -policy-name, but keeps the existing policies."},
    {"append-role-id", CLI_TEXT, "id", "Like -role-id, but keeps the existing roles."},
    {"append-role-name", CLI_TEXT, "name", "Like -role-name, but keeps the existing roles."},
    {"append-service-identity", CLI_TEXT, "name:dc,...",
     "Like -service-identity, but keeps the existing identities."},
    {"append-node-identity", CLI_TEXT, "name:dc",
     "Like -node-identity, but keeps the existing identities."},
    {"append-templated-policy", CLI_TEXT, "name", "Templated policy to add."},
    {"replace-templated-policy", CLI_TEXT, "name",
     "Templated policy that replaces the existing ones."},
    VARIABLE,
    {"merge-policies", CLI_SWITCH, NULL, "Keeps the token's existing policies."},
    {"merge-roles", CLI_SWITCH, NULL, "Keeps the token's existing roles."},
    {"merge-service-identities", CLI_SWITCH, NULL,
     "Keeps the token's existing service identities."},
    {"merge-node-identities", CLI_SWITCH, NULL, "Keeps the token's existing node identities."},
    SHOW,
    {0}};

static const struct cli_command policy_commands[] = {
    {.name = "create",
     .synopsis = "Creates a policy",
     .examples = "acl policy create -name patroni -rules @patroni.hcl",
     .options = policy_create_options,
     .run = acl_create},
    {.name = "delete",
     .synopsis = "Deletes a policy",
     .about = "Check that no token needs the policy, because all tokens lose its permissions.",
     .examples = "acl policy delete -name patroni",
     .options = named_options,
     .run = acl_delete},
    {.name = "list",
     .synopsis = "Lists all policies",
     .examples = "acl policy list -format=json",
     .options = show_options,
     .run = acl_list},
    {.name = "read",
     .synopsis = "Shows a policy",
     .examples = "acl policy read -name patroni",
     .options = named_options,
     .run = acl_read},
    {.name = "update",
     .synopsis = "Updates a policy",
     .examples = "acl policy update -name patroni -rules @patroni.hcl",
     .options = policy_update_options,
     .run = acl_update},
    {0},
};

static const struct cli_command role_commands[] = {
    {.name = "create",
     .synopsis = "Creates a role",
     .examples = "acl role create -name database -policy-name patroni",
     .options = role_create_options,
     .run = acl_create},
    {.name = "delete",
     .synopsis = "Deletes a role",
     .about = "Check that no token needs the role, because all tokens lose its permissions.",
     .examples = "acl role delete -name database",
     .options = named_options,
     .run = acl_delete},
    {.name = "list",
     .synopsis = "Lists all roles",
     .examples = "acl role list -format=json",
     .options = show_options,
     .run = acl_list},
    {.name = "read",
     .synopsis = "Shows a role",
     .examples = "acl role read -name database",
     .options = named_options,
     .run = acl_read},
    {.name = "update",
     .synopsis = "Updates a role",
     .examples = "acl role update -name database -policy-name dns",
     .options = role_update_options,
     .run = acl_update},
    {0},
};

static const struct cli_command token_commands[] = {
    {.name = "clone",
     .synopsis = "Creates a token with the same permissions as an existing token",
     .examples = "acl token clone -id 6bb689be",
     .options = token_clone_options,
     .run = acl_clone},
    {.name = "create",
     .synopsis = "Creates a token",
     .examples = "acl token create -policy-name patroni",
     .options = token_create_options,
     .run = acl_create},
    {.name = "delete",
     .synopsis = "Deletes a token",
     .about = "Check that no client uses the token, because such a client loses its access.",
     .examples = "acl token delete -id 6bb689be",
     .options = token_delete_options,
     .run = acl_delete},
    {.name = "list",
     .synopsis = "Lists all tokens",
     .examples = "acl token list -format=json",
     .options = show_options,
     .run = acl_list},
    {.name = "read",
     .synopsis = "Shows a token",
     .examples = "acl token read -id 6bb689be",
     .options = token_read_options,
     .run = acl_read},
    {.name = "update",
     .synopsis = "Updates a token",
     .examples = "acl token update -id anonymous -merge-policies -policy-name dns",
     .options = token_update_options,
     .run = acl_update},
    {0},
};

static const struct cli_option resume_options[] = {
    {"dry-run", CLI_SWITCH, NULL, "Only counts the records that would be written and removed."},
    {0},
};

static const struct cli_command replication_commands[] = {
    {.name = "resume",
     .synopsis = "Resumes replication after the primary datacenter was migrated or rebuilt",
     .about = "Run it in each secondary datacenter. It removes the global tokens, policies and "
              "roles that the primary datacenter does not have, so check with -dry-run first.",
     .examples = "acl replication resume -dry-run",
     .options = resume_options,
     .run = acl_replication_continue},
    {.name = "status",
     .synopsis = "Shows whether this datacenter copies the ACLs of the primary datacenter",
     .about = "The exit status is 2 if replication has stopped.",
     .examples = "acl replication status",
     .run = acl_replication_show},
    {0},
};

const struct cli_command cli_acl_commands[] = {
    {.name = "bootstrap",
     .synopsis = "Creates the initial management token, which has all permissions",
     .arguments = "[options] [FILE]",
     .about = "FILE contains the secret ID for the token, which must be a UUID. Use - to read "
              "standard input. Without FILE, the secret ID is random.",
     .examples = "acl bootstrap",
     .arguments_max = 1,
     .options = show_options,
     .run = acl_bootstrap},
    {.name = "policy",
     .synopsis = "Manages policies (named sets of rules)",
     .commands = policy_commands},
    {.name = "replication",
     .synopsis = "Manages the replication of ACLs to a secondary datacenter",
     .commands = replication_commands},
    {.name = "role",
     .synopsis = "Manages roles (named sets of policies)",
     .commands = role_commands},
    {.name = "set-agent-token",
     .synopsis = "Sets one of the ACL tokens in an agent's configuration",
     .arguments = "[options] TYPE TOKEN",
     .about = "TYPE is default, agent, recovery, dns, config_file_service_registration or "
              "replication. TOKEN is the secret ID, @FILE to read a file, or - to read standard "
              "input.",
     .examples = "acl set-agent-token agent @agent.token",
     .arguments_max = 2,
     .run = acl_set_agent_token},
    {.name = "token",
     .synopsis = "Manages tokens (the credentials that clients send)",
     .commands = token_commands},
    {0},
};
