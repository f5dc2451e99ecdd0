/* Tests when a certificate raises an alarm, and when that becomes critical. */

#include "kv/util/macros.h"
#include "server/net/pki/certificate_report.h"
#include "tests/unit/support/unit.h"

enum { HOUR_S = 3600, DAY_S = 24 * HOUR_S, YEAR_S = 365 * DAY_S };

static const struct row {
    const char *name, *port;
    int64_t lifetime_s, left_s;
    const char *renewal_error; /* NULL if the certificate does not renew itself */
    enum certificate_alarm alarm;
} rows[] = {
    {"30 days", "server", YEAR_S, 30 * DAY_S, NULL, CERTIFICATE_ALARM_NONE},
    {"less than 30 days", "server", YEAR_S, 30 * DAY_S - 1, NULL, CERTIFICATE_ALARM_EXPIRING},
    {"7.5 days", "server", YEAR_S, 180 * HOUR_S, NULL, CERTIFICATE_ALARM_EXPIRING},
    {"less than 7.5 days", "server", YEAR_S, 180 * HOUR_S - 1, NULL, CERTIFICATE_ALARM_LAST_DAYS},
    {"a fifth", "server", 20 * HOUR_S, 4 * HOUR_S, NULL, CERTIFICATE_ALARM_NONE},
    {"less than a fifth", "server", 20 * HOUR_S, HOUR_S, NULL, CERTIFICATE_ALARM_EXPIRING},
    {"less than a twentieth", "https", 20 * HOUR_S, HOUR_S - 1, NULL, CERTIFICATE_ALARM_LAST_DAYS},
    {"expired", "server", YEAR_S, -1, NULL, CERTIFICATE_ALARM_INVALID},
    {"expired for HTTPS", "https", YEAR_S, -1, NULL, CERTIFICATE_ALARM_HTTPS_EXPIRED},
    {"renewals work", "server", YEAR_S, HOUR_S, "", CERTIFICATE_ALARM_NONE},
    {"renewals fail", "server", YEAR_S, 100 * DAY_S, "denied", CERTIFICATE_ALARM_EXPIRING},
    {"renewals still fail", "server", YEAR_S, DAY_S, "denied", CERTIFICATE_ALARM_LAST_DAYS},
};

static void the_alarm_depends_on_the_time_left_and_on_the_lifetime(void **state)
{
    (void)state;
    for (const struct row *row = rows; row < rows + ARRAY_COUNT(rows); row++) {
        struct certificate_report report = {.count = 2};

        report.items[0] = (struct certificate_status){
            .port = row->port, .renews = row->renewal_error != NULL, .seconds_left = row->left_s};
        certificate_evaluate(&report.items[0],
                             &(struct certificate_facts){.lifetime_s = row->lifetime_s,
                                                         .renewal_error = row->renewal_error});
        if (certificate_report_alarm(&report) != row->alarm ||
            report.items[0].critical != (row->alarm >= CERTIFICATE_ALARM_LAST_DAYS)) {
            fail_msg("%s: the alarm is %d", row->name, certificate_report_alarm(&report));
        }
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_alarm_depends_on_the_time_left_and_on_the_lifetime)};

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
