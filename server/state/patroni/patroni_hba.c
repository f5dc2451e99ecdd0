/* A missing rule ends no session, so it would show only at the next restart or failover.
 *
 * The names of Patroni's users are unknown here, and so are those of hosts and the use of TLS. A
 * connection therefore counts as locked out only if no reading of the rules admits it. */

#include "server/state/patroni/patroni_hba.h"

#include <stdio.h>
#include <string.h>

#include "server/base/cidr.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_report.h"

enum { RULE_BYTES_MAX = 512, RULES_MAX = 2048 };

struct connection {
    bool replication, socket;
    struct cidr source; /* Its ip_size is 0 for an address that could be any. */
};

static enum tristate matches_database(const char *field, bool replication)
{
    if (strpbrk(field, "\"@/") != NULL) {
        return TRISTATE_UNCLEAR;
    }
    for (struct slice rest = slice_from_text(field); rest.size > 0;) {
        const struct slice name = slice_take_field(&rest, ',');

        if (slice_equal(name, slice_from_text(replication ? "replication" : "all"))) {
            return TRISTATE_YES;
        }
        if (!replication &&
            slice_is_one_of(name, (const char *const[]){"postgres", "sameuser", "samerole",
                                                        "samegroup", NULL})) {
            return TRISTATE_UNCLEAR;
        }
    }
    return TRISTATE_NO;
}

static enum tristate matches_source(const char *field, const struct cidr *source)
{
    struct cidr network;

    if (strcmp(field, "all") == 0) {
        return TRISTATE_YES;
    }
    if (source->ip_size == 0 || !cidr_parse(field, &network)) {
        return TRISTATE_UNCLEAR;
    }
    return cidr_has(&network, source->ip, source->ip_size) ? TRISTATE_YES : TRISTATE_NO;
}

/* Returns yes if the rule may admit the connection, no if it surely rejects it, and otherwise
 * unclear, which leaves the decision to the next rule. */
static enum tristate rule_decides(struct slice escaped, const struct connection *connection)
{
    char text[RULE_BYTES_MAX], type[RULE_BYTES_MAX], database[RULE_BYTES_MAX], user[RULE_BYTES_MAX],
        fourth[RULE_BYTES_MAX], fifth[RULE_BYTES_MAX] = "";

    /* A backslash stands for a quote, a tab or a further line. */
    if (!slice_copy_text(escaped, text, sizeof(text)) || strchr(text, '\\') != NULL ||
        strstr(text, ", ") != NULL || strncmp(text, "include", strlen("include")) == 0) {
        return TRISTATE_YES;
    }
    text[strcspn(text, "#")] = '\0';
    if (sscanf(text, "%511s %511s %511s %511s %511s", type, database, user, fourth, fifth) < 4 ||
        (strcmp(type, "local") == 0) != connection->socket) {
        return TRISTATE_UNCLEAR;
    }
    const enum tristate of_database = matches_database(database, connection->replication);
    const enum tristate of_source =
        connection->socket ? TRISTATE_YES : matches_source(fourth, &connection->source);

    if (of_database == TRISTATE_NO || of_source == TRISTATE_NO) {
        return TRISTATE_UNCLEAR;
    }
    if (strcmp(connection->socket ? fourth : fifth, "reject") != 0) {
        return TRISTATE_YES;
    }
    const bool sure = of_database == TRISTATE_YES && of_source == TRISTATE_YES &&
                      strcmp(user, "all") == 0 && (connection->socket || strcmp(type, "host") == 0);

    return sure ? TRISTATE_NO : TRISTATE_UNCLEAR;
}

static bool may_admit(struct slice rules, struct connection connection)
{
    enum tristate result = TRISTATE_UNCLEAR;
    struct slice rule;

    for (int i = 0; result == TRISTATE_UNCLEAR && patroni_json_next(&rules, &rule); i++) {
        result =
            i == RULES_MAX ? TRISTATE_YES : rule_decides(patroni_json_escaped(rule), &connection);
    }
    return result == TRISTATE_YES;
}

/* Returns the address in the conn_url of a member key. Its ip_size is 0 for a host name. */
static struct cidr member_address(struct slice value)
{
    struct slice host;
    uint32_t port;

    return cidr_of_address(patroni_member_endpoint(value, &host, &port) ? host : SLICE_EMPTY);
}

/* Patroni logs in as the superuser, and on a replica also for replication. Its files can choose the
 * socket or any local address, unless the dynamic configuration shows the choice. */
static bool admits_patroni(struct slice postgresql, struct slice rules, bool replication)
{
    const char *setting = replication ? "use_unix_socket_repl" : "use_unix_socket";

    return may_admit(rules, (struct connection){.replication = replication, .socket = true}) ||
           (!patroni_json_is_true(patroni_json_get(postgresql, setting)) &&
            may_admit(rules, (struct connection){.replication = replication}));
}

/* Returns the first member that cannot replicate, or NULL. If the rules fit no member's address,
 * the members may well connect from other ones, as through NAT. */
static const struct patroni_hba_member *
find_unreplicated(struct slice rules, const struct patroni_hba_member *members, size_t count)
{
    const struct patroni_hba_member *first = NULL;
    bool addresses_count = !may_admit(rules, (struct connection){.replication = true});

    for (size_t i = 0; i < count; i++) {
        const struct connection connection = {.replication = true,
                                              .source = member_address(members[i].value)};

        if (may_admit(rules, connection)) {
            addresses_count |= connection.source.ip_size > 0;
        } else if (first == NULL) {
            first = &members[i];
        }
    }
    return addresses_count && count > 1 ? first : NULL;
}

enum patroni_hba_flaw patroni_hba_check(const struct patroni_config *config,
                                        const struct patroni_hba_member *members, size_t count,
                                        struct slice *member)
{
    const struct slice postgresql = config->postgresql;
    const struct slice rules = patroni_json_get(postgresql, "pg_hba");
    struct slice rest = rules, first;

    if (!patroni_json_next(&rest, &first)) {
        return PATRONI_HBA_NO_FLAW;
    }
    for (size_t i = 0; i < count; i++) {
        const struct slice tags = patroni_report_parse(members[i].value).tags_json;

        if (patroni_json_is(patroni_json_get(tags, "pg_hba"), "files")) {
            *member = members[i].name;
            return PATRONI_HBA_IGNORED;
        }
    }
    /* Since Patroni 5, these replace the list on a member with that role. */
    if (patroni_json_get(postgresql, "pg_hba_primary").size > 0 ||
        patroni_json_get(postgresql, "pg_hba_replica").size > 0) {
        return PATRONI_HBA_NO_FLAW;
    }
    if (!admits_patroni(postgresql, rules, false) ||
        (count > 1 && !admits_patroni(postgresql, rules, true))) {
        return PATRONI_HBA_NO_PATRONI;
    }
    const struct patroni_hba_member *unreplicated = find_unreplicated(rules, members, count);

    if (unreplicated == NULL) {
        return PATRONI_HBA_NO_FLAW;
    }
    *member = unreplicated->name;
    return PATRONI_HBA_NO_REPLICATION;
}
