/* Tests how a server treats the reports of hosts, which are untrusted. */

#include <stdio.h>
#include <stdlib.h>

#include "server/base/json.h"
#include "server/diagnostics/doctor/doctor_internal.h"
#include "tests/unit/support/unit.h"

#define EMPTY_REPORT SLICE_LITERAL("{\"Findings\":[]}")

/* Returns a round in which the hosts "a" and "b" have been asked. */
static struct doctor_round round_of_two(void)
{
    struct doctor_round round = {.current = true, .host_count = 2, .called_count = 2};

    round.hosts = calloc(2, sizeof(*round.hosts));
    assert_non_null(round.hosts);
    for (uint16_t i = 0; i < 2; i++) {
        round.hosts[i].name[0] = (char)('a' + i);
        memset(&round.hosts[i].ticket, 7 + i, sizeof(struct uuid));
        memcpy(&round.hosts[i].ticket, &i, sizeof(i));
    }
    return round;
}

/* Frees the round, and returns its result, which the caller releases. */
static json_t *round_result(struct doctor_round *round)
{
    struct buffer out = {0};

    buffer_append_char(&out, '{');
    doctor_put_findings(&round->findings, &(struct caller){.unrestricted = true}, &out);
    buffer_append_char(&out, '}');
    json_t *result = json_loadb(out.data, out.size, 0, NULL);

    assert_non_null(result);
    buffer_deinit(&out);
    doctor_hosts_deinit(round);
    doctor_findings_deinit(&round->findings);
    return result;
}

static void a_report_needs_the_hosts_own_ticket(void **state)
{
    struct doctor_round round = round_of_two();
    struct uuid forged = round.hosts[0].ticket;

    (void)state;
    for (uint16_t position = 1; position <= 2; position++) {
        memcpy(&forged, &position, sizeof(position));
        assert_false(doctor_hosts_take_report(&round, &forged, EMPTY_REPORT));
    }
    assert_false(doctor_hosts_take_report(&round, &round.hosts[0].ticket, SLICE_LITERAL("{}")));
    assert_true(doctor_hosts_take_report(&round, &round.hosts[0].ticket, EMPTY_REPORT));
    assert_false(doctor_hosts_take_report(&round, &round.hosts[0].ticket, EMPTY_REPORT));
    assert_int_equal(round.report_count, 1);
    json_decref(round_result(&round));
}

static void a_host_reports_only_about_itself(void **state)
{
    struct doctor_round round = round_of_two();
    const struct slice report = SLICE_LITERAL(
        "{\"Findings\":[{\"Code\":\"no-leader\"},{\"Code\":\"of-a-later-version\"},7,"
        "{\"Code\":\"packet-loss\",\"Detail\":\"%s%n\",\"Node\":\"a\",\"Needs\":[[99,\"x\"]]}]}");

    (void)state;
    assert_true(doctor_hosts_take_report(&round, &round.hosts[1].ticket, report));
    json_t *result = round_result(&round);
    const json_t *findings = json_object_get(result, "Findings");

    assert_int_equal(json_array_size(findings), 1);
    assert_string_equal(json_get_text(json_array_get(findings, 0), "Summary"),
                        "Packets from %s%n to b are being lost.");
    json_decref(result);
}

static void a_full_set_says_that_it_is_incomplete(void **state)
{
    struct doctor_round round = round_of_two();
    char node[16];

    (void)state;
    for (int i = 0; i <= DOCTOR_FINDINGS_MAX; i++) {
        (void)snprintf(node, sizeof(node), "n%04d", i);
        doctor_add(&round.findings, DOCTOR_NOT_CHECKED, (struct doctor_subject){.node = node}, "%s",
                   "");
    }
    json_t *result = round_result(&round);
    const json_t *findings = json_object_get(result, "Findings");

    assert_string_equal(json_get_text(result, "Status"), "warning");
    assert_string_equal(json_get_text(json_array_get(findings, 0), "Code"), "incomplete");
    assert_non_null(strstr(json_get_text(json_array_get(findings, 1), "Summary"),
                           "n0000, n0001, n0002, n0003, n0004 and 8187 more"));
    json_decref(result);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_report_needs_the_hosts_own_ticket),
        cmocka_unit_test(a_host_reports_only_about_itself),
        cmocka_unit_test(a_full_set_says_that_it_is_incomplete),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
