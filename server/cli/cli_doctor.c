/* The `doctor` command, which prints the findings of a server's run of doctor. */

#include <inttypes.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"
#include "server/cluster/forward/upstream_advice.h"

enum {
    /* A run on a large site can take a minute, and the request may wait for another one. */
    DOCTOR_TIMEOUT_S = 300,
    AGENT_TIMEOUT_S = 10,
};

/* The values of Status, by exit status. The last two are also severities. */
static const char *const statuses[] = {"ok", "warning", "critical"};

/* Removes the ignored findings, and returns the exit status for the rest. */
static int doctor_filter(const struct cli_call *call, json_t *findings)
{
    int worst = 0;

    for (size_t i = json_array_size(findings); i-- > 0;) {
        const json_t *finding = json_array_get(findings, i);

        if (cli_option_has(call, "ignore", json_get_text(finding, "Code"))) {
            (void)json_array_remove(findings, i);
            continue;
        }
        for (int status = worst + 1; status < (int)ARRAY_COUNT(statuses); status++) {
            if (strcmp(json_get_text(finding, "Severity"), statuses[status]) == 0) {
                worst = status;
            }
        }
    }
    return worst;
}

static void print_finding(const json_t *finding)
{
    struct buffer text = {0}, out = {0};

    buffer_printf(&text, "%s [%s]", json_get_text(finding, "Summary"),
                  json_get_text(finding, "Code"));
    (void)cli_put_finding(&out, finding, buffer_slice(&text));
    cli_flush(&out);
    (void)putchar('\n');
    buffer_deinit(&text);
}

static void print_count(json_int_t count, const char *noun)
{
    cli_printf("%" JSON_INTEGER_FORMAT " %s%s", count, noun, count == 1 ? "" : "s");
}

static void print_result(const json_t *diagnosis)
{
    const json_t *findings = json_object_get(diagnosis, "Findings");
    json_int_t problems = 0;

    for (size_t i = 0; i < json_array_size(findings); i++) {
        const json_t *finding = json_array_get(findings, i);

        print_finding(finding);
        problems += strcmp(json_get_text(finding, "Severity"), "info") != 0;
    }
    if (problems == 0) {
        cli_printf("No problems");
    } else {
        print_count(problems, "problem");
    }
    cli_printf(" found. Audited ");
    print_count(json_integer_value(json_object_get(diagnosis, "Hosts")), "host");
    cli_printf(" and ");
    print_count(json_integer_value(json_object_get(diagnosis, "Clusters")), "Patroni cluster");
    cli_printf(".\n");
}

bool cli_agent_is_silent(const struct cli_call *call, struct errmsg *err)
{
    const struct cli_request request = {.method = "GET",
                                        .path = "/",
                                        .body_fd = -1,
                                        .response_fd = -1,
                                        .silence_s = AGENT_TIMEOUT_S,
                                        .tokenless = true};
    struct errmsg reason;

    if (cli_send(call, &request, NULL, &reason) == 0 || cli_last_status() != CLI_NO_RESPONSE) {
        return false;
    }
    *err = reason;
    return true;
}

int cli_locate_failure(const struct cli_call *call)
{
    if (cli_last_status() != CLI_NO_RESPONSE) {
        return cli_last_status();
    }
    if (cli_agent_is_silent(call, &(struct errmsg){""})) {
        return CLI_AGENT_SILENT;
    }
    return CLI_SERVERS_SILENT;
}

const char *cli_outage_advice(int status)
{
    if (status == CLI_AGENT_SILENT) {
        return "The agent does not respond. On its host, run `systemctl status proconsul` and\n"
               "`journalctl -u proconsul`. See `proconsul runbook agent-down`.";
    }
    if (status == CLI_SERVERS_SILENT || status >= 500) {
        return upstream_advise(status >= 500 ? "" : NULL).text;
    }
    return NULL;
}

int cli_fail_diagnosis(const struct cli_call *call, const char *action, int status,
                       const char *reason)
{
    const struct upstream_advice special = upstream_advise(reason);
    const char *advice = cli_outage_advice(status);
    json_t *obstacle = NULL;

    if (status == 403) {
        obstacle = cli_fetch_bootstrap_obstacle(call);
    }
    if (obstacle != NULL) {
        reason = "the servers have not bootstrapped yet";
        advice = json_string_value(obstacle);
    } else if (special.reason != NULL) {
        reason = special.reason;
        advice = special.text;
    } else if (status == 404 && strstr(reason, CLI_WRONG_PATH) == NULL) {
        reason = "the agent or server that responded runs Consul";
        advice = "Use -http-addr to ask a server that runs Proconsul.";
    } else if (status == 403) {
        advice = "This command needs a token with operator:read, and read access to the clusters.";
    } else if (status == 200) {
        advice = "Run `proconsul status` to list the clusters.";
    }
    if (cli_wants_json(call)) {
        struct buffer json = {0};

        json_open(&json, '{');
        json_member_text(&json, "Status", "unknown");
        json_member_text(&json, "Error", reason);
        buffer_append_text(&json, "}\n");
        (void)cli_print_lines(buffer_slice(&json));
        buffer_deinit(&json);
    }
    (void)cli_fail("Error %s: %s", action, reason);
    if (advice != NULL) {
        (void)cli_fail_lines(advice);
    }
    json_decref(obstacle);
    return CLI_STATUS_UNKNOWN;
}

int cli_doctor(const struct cli_call *call)
{
    struct cli_response response = {0};
    struct errmsg err = {"the response is not an audit"};
    char path[80] = "/v1/operator/doctor?stale"; /* It is needed most without a leader. */

    if (cli_option(call, "settle") != NULL) {
        (void)snprintf(path + strlen(path), sizeof(path) - strlen(path), "&settle=%" PRId64 "ns",
                       cli_option_duration(call, "settle", 0));
    }
    /* An audit may take minutes, which is too long to wait for an agent that does not run. */
    if (cli_agent_is_silent(call, &err)) {
        return cli_fail_diagnosis(call, "auditing the site", CLI_AGENT_SILENT, err.text);
    }
    json_t *diagnosis = cli_fetch_next(call, path, DOCTOR_TIMEOUT_S, &response, &err);
    json_t *findings = json_object_get(diagnosis, "Findings");

    if (!json_is_array(findings)) {
        json_decref(diagnosis);
        return cli_fail_diagnosis(call, "auditing the site", cli_locate_failure(call), err.text);
    }
    const int status = doctor_filter(call, findings);

    if (cli_wants_json(call)) {
        (void)json_object_set_new(diagnosis, "Status", json_string(statuses[status]));
        cli_print_json(diagnosis);
    } else {
        print_result(diagnosis);
    }
    json_decref(diagnosis);
    return status;
}
