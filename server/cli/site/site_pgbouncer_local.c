/* Checks local/pgbouncer.ini, which continues the generated section [pgbouncer]. PgBouncer has no
 * option for that, and a reload only logs a fault, which then stops it at the next boot. The syntax
 * is that of its cfparser.c, and the names are those of the versions 1.18 to 1.26. */

#include <limits.h>

#include "kv/util/decimal.h"
#include "server/base/text.h"
#include "server/cli/site/site_internal.h"

#define NAMES(...) ((const char *const[]){__VA_ARGS__, NULL})

enum type { TYPE_TEXT, TYPE_SQL, TYPE_NUMBER, TYPE_PORT, TYPE_MODE, TYPE_SECONDS, TYPE_WORD };

static const char *const pool_modes[] = {"session", "transaction", "statement", NULL};

static const struct parameters {
    const char *section;
    enum type type;
    const char *const *names;
    const char *const *words; /* the values of TYPE_WORD */
} parameters[] = {
    {"pgbouncer", TYPE_TEXT,
     NAMES("admin_users", "auth_dbname", "auth_file", "auth_hba_file", "auth_ident_file",
           "auth_user", "client_tls13_ciphers", "client_tls_ca_file", "client_tls_cert_file",
           "client_tls_ciphers", "client_tls_dheparams", "client_tls_ecdhcurve",
           "client_tls_key_file", "client_tls_protocols", "conffile", "ignore_startup_parameters",
           "job_name", "listen_addr", "logfile", "pidfile", "resolv_conf", "server_tls13_ciphers",
           "server_tls_ca_file", "server_tls_cert_file", "server_tls_ciphers",
           "server_tls_key_file", "server_tls_protocols", "stats_users", "syslog_facility",
           "syslog_ident", "track_extra_parameters", "unix_socket_dir", "unix_socket_group",
           "user"),
     NULL},
    {"pgbouncer", TYPE_SQL,
     NAMES("auth_ldap_options", "auth_query", "login_notify_message", "server_check_query",
           "server_reset_query"),
     NULL},
    {"pgbouncer", TYPE_NUMBER,
     NAMES("application_name_add_host", "default_pool_size", "disable_pqexec", "listen_backlog",
           "log_connections", "log_disconnections", "log_pooler_errors", "log_stats",
           "max_client_conn", "max_db_client_connections", "max_db_connections", "max_packet_size",
           "max_prepared_statements", "max_user_client_connections", "max_user_connections",
           "min_pool_size", "peer_id", "pkt_buf", "query_wait_notify", "reserve_pool_size",
           "sbuf_loopcnt", "scram_iterations", "server_fast_close", "server_reset_query_always",
           "server_round_robin", "so_reuseport", "stats_period", "syslog", "tcp_defer_accept",
           "tcp_keepalive", "tcp_keepcnt", "tcp_keepidle", "tcp_keepintvl", "tcp_socket_buffer",
           "tcp_user_timeout", "verbose"),
     NULL},
    {"pgbouncer", TYPE_SECONDS,
     NAMES("autodb_idle_timeout", "cancel_wait_timeout", "client_idle_timeout",
           "client_login_timeout", "dns_max_ttl", "dns_nxdomain_ttl", "dns_zone_check_period",
           "idle_transaction_timeout", "pool_idle_timeout", "query_timeout", "query_wait_timeout",
           "reserve_pool_timeout", "server_check_delay", "server_connect_timeout",
           "server_idle_timeout", "server_lifetime", "server_login_retry", "suspend_timeout",
           "transaction_timeout"),
     NULL},
    {"pgbouncer", TYPE_PORT, NAMES("listen_port"), NULL},
    {"pgbouncer", TYPE_MODE, NAMES("unix_socket_mode"), NULL},
    {"pgbouncer", TYPE_WORD, NAMES("pool_mode"), pool_modes},
    {"pgbouncer", TYPE_WORD, NAMES("auth_type"),
     NAMES("scram-sha-256", "md5", "plain", "cert", "hba", "ldap", "pam", "trust", "any")},
    {"pgbouncer", TYPE_WORD, NAMES("client_tls_sslmode", "server_tls_sslmode"),
     NAMES("disable", "allow", "prefer", "require", "verify-ca", "verify-full")},
    {"databases", TYPE_SQL,
     NAMES("application_name", "auth_dbname", "auth_query", "auth_user", "client_encoding",
           "connect_query", "datestyle", "dbname", "host", "password", "timezone", "user"),
     NULL},
    {"databases", TYPE_NUMBER,
     NAMES("max_db_client_connections", "max_db_connections", "min_pool_size", "pool_size",
           "query_wait_timeout", "reserve_pool", "reserve_pool_size", "server_lifetime"),
     NULL},
    {"databases", TYPE_PORT, NAMES("port"), NULL},
    {"databases", TYPE_WORD, NAMES("pool_mode"), pool_modes},
    {"databases", TYPE_WORD, NAMES("load_balance_hosts"), NAMES("disable", "round-robin")},
    {"users", TYPE_NUMBER,
     NAMES("client_idle_timeout", "idle_transaction_timeout", "max_user_client_connections",
           "max_user_connections", "pool_size", "query_timeout", "query_wait_timeout",
           "reserve_pool_size", "transaction_timeout"),
     NULL},
    {"users", TYPE_WORD, NAMES("pool_mode"), pool_modes},
    {"peers", TYPE_SQL, NAMES("host"), NULL},
    {"peers", TYPE_NUMBER, NAMES("pool_size"), NULL},
    {"peers", TYPE_PORT, NAMES("port"), NULL},
};

/* The settings that only some of the versions have. */
static const struct {
    const char *section;
    const char *const *names;
} partial[] = {
    {"pgbouncer",
     NAMES("auth_dbname", "auth_ident_file", "auth_ldap_options", "cancel_wait_timeout",
           "client_tls13_ciphers", "login_notify_message", "max_db_client_connections",
           "max_prepared_statements", "max_user_client_connections", "peer_id", "pool_idle_timeout",
           "query_wait_notify", "scram_iterations", "server_tls13_ciphers", "suspend_timeout",
           "track_extra_parameters", "transaction_timeout")},
    {"databases",
     NAMES("auth_dbname", "auth_query", "load_balance_hosts", "max_db_client_connections",
           "query_wait_timeout", "reserve_pool_size", "server_lifetime")},
    {"users", NAMES("client_idle_timeout", "idle_transaction_timeout",
                    "max_user_client_connections", "pool_size", "query_timeout",
                    "query_wait_timeout", "reserve_pool_size", "transaction_timeout")},
    {"peers", NAMES("host")},
};

/* The description does not tell which version the hosts have. */
static void note_version(struct site *site, const char *what, const char *section)
{
    site_note(site, site_format(site,
                                "local/pgbouncer.ini has %s in [%s]. Some versions of PgBouncer do "
                                "not start with that, so check yours.",
                                what, section));
}

/* --- values --- */

/* PgBouncer reads a leading zero as octal, and lets a large number overflow. */
static bool is_number(struct slice value, uint64_t min, uint64_t max)
{
    uint64_t number;

    return decimal_parse(value, max, &number) && number >= min &&
           (value.size == 1 || value.data[0] != '0');
}

static bool is_seconds(struct slice value)
{
    uint64_t whole;
    const bool has_whole = decimal_take(&value, INT_MAX, &whole);

    (void)slice_take_prefix(&value, SLICE_LITERAL("."));
    return (has_whole || value.size > 0) && decimal_span(value) == value.size;
}

/* Returns what the value of a parameter must be, or NULL if it is valid. */
static const char *value_fault(struct site *site, const struct parameters *row, const char *text)
{
    const struct slice value = slice_from_text(text);
    json_t *valid = site_keep(site, json_object());

    switch (row->type) {
    case TYPE_TEXT:
        return strpbrk(text, "\"';") == NULL ? NULL : "written without quotes and semicolons";
    case TYPE_SQL:
        return text[0] != '"' && text[0] != '\'' ? NULL : "written without these quotes";
    case TYPE_NUMBER:
        return is_number(value, 0, INT_MAX) ? NULL : "a whole number without a leading zero";
    case TYPE_PORT:
        return is_number(value, 1, UINT16_MAX) ? NULL : "1 to 65535, without a leading zero";
    case TYPE_MODE:
        return value.size == 4 && text[0] == '0' && strspn(text, "01234567") == 4
                   ? NULL
                   : "an octal mode with a leading zero, such as 0770";
    case TYPE_SECONDS:
        return is_seconds(value) ? NULL : "a number of seconds without a unit, such as 60 or 0.5";
    case TYPE_WORD:
        break;
    }
    for (size_t i = 0; row->words[i] != NULL; i++) {
        site_list_add(valid, "words", row->words[i]);
    }
    return slice_is_one_of_nocase(value, row->words) ? NULL
                                                     : site_list_join(site, valid, "words", " or ");
}

/* No message quotes a value, which may be a password. */
static bool check_parameter(struct site *site, const char *section, const char *key,
                            const char *value)
{
    for (size_t i = 0; i < ARRAY_COUNT(partial); i++) {
        if (strcmp(partial[i].section, section) == 0 &&
            slice_is_one_of(slice_from_text(key), partial[i].names)) {
            note_version(site, key, section);
        }
    }
    for (size_t i = 0; i < ARRAY_COUNT(parameters); i++) {
        const struct parameters *row = &parameters[i];

        if (strcmp(row->section, section) == 0 &&
            slice_is_one_of(slice_from_text(key), row->names)) {
            const char *fault = value_fault(site, row, value);

            return fault == NULL || site_error(site, "%s must be %s", key, fault);
        }
    }
    return site_error(site, "PgBouncer has no setting \"%s\" in [%s]. All names are in lower case",
                      key, section);
}

/* Removes a value, which may be in single quotes, from the start of `*rest`. Returns it without
 * those, or "" if it is malformed. Two quotes in a row stand for one, and are left out. */
static const char *take_value(struct site *site, struct slice *rest)
{
    struct buffer value = {0};

    if (!slice_starts_with(*rest, SLICE_LITERAL("'"))) {
        buffer_append_slice(&value, slice_take_field(rest, ' '));
        return json_string_value(site_keep_buffer(site, &value));
    }
    bool closed = true;

    while (slice_take_prefix(rest, SLICE_LITERAL("'"))) {
        closed = slice_before(*rest, '\'').size < rest->size;
        buffer_append_slice(&value, slice_take_field(rest, '\''));
    }
    const char *text = json_string_value(site_keep_buffer(site, &value));

    return closed && (rest->size == 0 || rest->data[0] == ' ') ? text : "";
}

/* Checks what follows the name of a database, a user or a peer. Only blanks separate the pairs. */
static bool check_pairs(struct site *site, const char *section, struct slice rest)
{
    while (rest.size > 0) {
        const char *key = site_trim(site, slice_take_field(&rest, '='));

        rest = text_trim(rest);
        const char *value = take_value(site, &rest);

        if (value[0] == '\0' || strchr(key, ' ') != NULL) {
            return site_error(site,
                              "a line in [%s] must have the form NAME = KEY=VALUE KEY=VALUE, "
                              "without a comment. Put PgBouncer's own settings above the heading",
                              section);
        }
        if (!check_parameter(site, section, key, value)) {
            return false;
        }
    }
    return true;
}

/* --- lines --- */

/* At a second heading of its section, PgBouncer silently resets all earlier settings, including
 * those that keep it away from a former primary. */
static bool read_heading(struct site *site, struct slice line, const char **section)
{
    const struct slice name = slice_before(line, ']');
    const bool closed = name.size < line.size;

    (void)slice_take_field(&line, ']');
    line = text_trim(line);
    if (slice_equal(name, SLICE_LITERAL("pgbouncer"))) {
        return site_error(site, "delete the line [pgbouncer], after which PgBouncer would forget "
                                "the generated settings");
    }
    *section = site_trim(site, name);
    return (closed && slice_is_one_of(name, NAMES("databases", "users", "peers")) &&
            (line.size == 0 || line.data[0] == ';' || line.data[0] == '#')) ||
           site_error(site, "a heading must be [databases], [users] or [peers], alone in its line");
}

static bool has_comment(const char *value)
{
    for (const char *at = value; (at = strpbrk(at, ";#")) != NULL; at++) {
        if (at == value || at[-1] == ' ' || at[-1] == '\t') {
            return true;
        }
    }
    return false;
}

static bool is_name(const char *key)
{
    const size_t size = strlen(key);

    if (key[0] == '\'') {
        return size > 2 && strchr(key + 1, '\'') == key + size - 1;
    }
    return size > 0 &&
           strspn(key, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.-*") ==
               size;
}

static bool read_setting(struct site *site, const char *section, struct slice line)
{
    const bool assigns = slice_before(line, '=').size < line.size;
    const char *key = site_trim(site, slice_take_field(&line, '='));
    const char *value = site_trim(site, line);

    if (!assigns || !is_name(key)) {
        return site_error(site, "expected NAME = VALUE, or a comment that begins with ; or #");
    }
    if (key[0] == '\'') {
        note_version(site, "a quoted name", section);
    }
    if (strcmp(section, "databases") == 0 && strcmp(key, "pgbouncer") == 0) {
        return site_error(site, "the database \"pgbouncer\" is PgBouncer's console");
    }
    if (strcmp(section, "pgbouncer") != 0) {
        return strchr(value, '\t') == NULL
                   ? check_pairs(site, section, slice_from_text(value))
                   : site_error(site, "replace the tab, which PgBouncer takes as part of a value");
    }
    if (has_comment(value)) {
        return site_error(site,
                          "PgBouncer would take the comment as part of the value of %s. "
                          "Give it a line of its own",
                          key);
    }
    site_set(site->pgbouncer, key, value);
    return check_parameter(site, section, key, value);
}

static bool read_line(struct site *site, struct slice line, const char **section)
{
    /* A comment would also swallow the settings that follow a carriage return. */
    for (size_t i = 0; i < line.size; i++) {
        if ((unsigned char)line.data[i] < ' ' && line.data[i] != '\t') {
            return site_error(site, "the line has a control character. End each line with LF or "
                                    "CRLF");
        }
    }
    if (line.size == 0 || line.data[0] == ';' || line.data[0] == '#') {
        return true;
    }
    const char *lookalike = text_find_lookalike(line);

    if (lookalike != NULL) {
        return site_error(site, "the line has %s", lookalike);
    }
    if (slice_take_prefix(&line, SLICE_LITERAL("["))) {
        return read_heading(site, line, section);
    }
    /* The included file is on the hosts. */
    return slice_starts_with(line, SLICE_LITERAL("%include ")) ||
           slice_starts_with(line, SLICE_LITERAL("%include\t")) ||
           read_setting(site, *section, line);
}

/* --- the file --- */

/* Returns the local value of a setting in [pgbouncer], or "" if it has none. */
static const char *local(const struct site *site, const char *key)
{
    return json_get_text(site->pgbouncer, key);
}

/* Returns why PgBouncer does not start with a combination of valid settings, or NULL. */
static const char *combination_fault(const struct site *site)
{
    if (!slice_is_one_of_nocase(slice_from_text(local(site, "client_tls_sslmode")),
                                NAMES("", "disable")) &&
        (local(site, "client_tls_key_file")[0] == '\0' ||
         local(site, "client_tls_cert_file")[0] == '\0')) {
        return "client_tls_sslmode needs client_tls_key_file and client_tls_cert_file";
    }
    if (json_object_get(site->pgbouncer, "listen_addr") != NULL &&
        local(site, "listen_addr")[0] == '\0' && local(site, "unix_socket_dir")[0] == '\0') {
        return "an empty listen_addr needs a unix_socket_dir";
    }
    return NULL;
}

bool site_pgbouncer_parse(struct site *site, const char *path, struct slice text)
{
    const char *section = "pgbouncer";

    site->pgbouncer = site_keep(site, json_object());
    for (size_t number = 1; text.size > 0; number++) {
        if (!read_line(site, text_trim(slice_take_field(&text, '\n')), &section)) {
            return site_error(site, "%s:%zu: %s", path, number,
                              site_format(site, "%s", site->err.text));
        }
    }
    const char *fault = combination_fault(site);

    return fault == NULL || site_error(site, "%s: %s", path, fault);
}

bool site_take_pgbouncer(struct site *site, const char *name, json_t *content)
{
    (void)json_object_set(site->local, name, content);
    return site_pgbouncer_parse(site, site_path(site, name), json_slice(content));
}
