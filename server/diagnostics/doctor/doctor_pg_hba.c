/* Checks the pg_hba in a cluster's dynamic configuration. A missing rule ends no session, so it
 * would show only at the next restart or failover.
 *
 * The names of Patroni's users are unknown here, and so are those of hosts and the use of TLS. A
 * connection therefore counts as locked out only if no reading of the rules admits it. */

#include <stdio.h>
#include <string.h>

#include "server/base/cidr.h"
#include "server/diagnostics/doctor/doctor_internal.h"
#include "server/state/patroni/patroni_config.h"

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

    for (int i = 0; result == TRISTATE_UNCLEAR && patroni_next_rule(&rules, &rule); i++) {
        result = i == RULES_MAX ? TRISTATE_YES : rule_decides(rule, &connection);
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
static bool admits_patroni(struct slice rules, bool socket, bool replication)
{
    return may_admit(rules, (struct connection){.replication = replication, .socket = true}) ||
           (!socket && may_admit(rules, (struct connection){.replication = replication}));
}

/* Returns the first member that cannot replicate, or NULL. If the rules fit no member's address,
 * the members may well connect from other ones, as through NAT. */
static const struct doctor_member *
find_unreplicated(struct slice rules, const struct doctor_member *members, size_t count)
{
    const struct doctor_member *first = NULL;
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

void doctor_check_pg_hba(struct doctor_findings *findings, struct doctor_subject cluster,
                         const struct patroni_config *config, const struct doctor_member *members,
                         size_t count)
{
    const struct patroni_access access = patroni_config_access(config);

    if (access.rules.size == 0) {
        return;
    }
    for (size_t i = 0; i < count; i++) {
        if (patroni_report_parse(members[i].value).rules_in_file) {
            doctor_add(findings, DOCTOR_PATRONI_HBA_IGNORED, cluster, "%.*s",
                       (int)members[i].name.size, members[i].name.data);
            return;
        }
    }
    const struct doctor_member *member = find_unreplicated(access.rules, members, count);

    if (!admits_patroni(access.rules, access.socket, false) ||
        (count > 1 && !admits_patroni(access.rules, access.replication_socket, true))) {
        doctor_add(findings, DOCTOR_PATRONI_HBA_LOCKOUT, cluster, "%s",
                   "Patroni's own connections");
    } else if (member != NULL) {
        doctor_add(findings, DOCTOR_PATRONI_HBA_LOCKOUT, cluster, "replication to %.*s",
                   (int)member->name.size, member->name.data);
    }
}
