/* Tests address templates on a fixed list of interfaces. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <string.h>

#include "tests/unit/support/interfaces_fixture.h"
#include "tests/unit/support/unit.h"

#define ALL "{{ GetAllInterfaces | "
#define JOIN " | join `address` ` ` }}"
#define FIRST " | attr `address` }}"

struct example {
    const char *text, *expected;
};

static void check(const struct example *cases, size_t count, bool is_local, int expected_rc)
{
    struct interface items[FIXTURE_INTERFACES];
    const struct interfaces all = fixture_interfaces(items);

    for (size_t i = 0; i < count; i++) {
        struct errmsg err = {""};
        struct buffer out = {0};
        const int rc = template_expand(cases[i].text, &all, is_local, &out, &err);

        buffer_append_char(&out, '\0');
        if (rc != expected_rc || (rc == 0 ? strcmp(out.data, cases[i].expected) != 0
                                          : strstr(err.text, cases[i].expected) == NULL)) {
            fail_msg("%s: expected \"%s\", got \"%s\", error \"%s\"", cases[i].text,
                     cases[i].expected, out.data, err.text);
        }
        buffer_deinit(&out);
    }
}

/* Consul 1.8.7 gave these results on a machine with the same interfaces. It lacks only the
 * operation "mask", which go-sockaddr added later. */
static void test_results_are_those_of_consul(void **state)
{
    static const struct example cases[] = {
        {"{{ GetPrivateIP }}", "10.0.0.5"},
        {"{{GetPublicIP}}", "3fff::5"},
        {"{{ GetPrivateIPs }}", "10.9.0.1 172.17.0.1 192.168.1.2 10.0.0.5 fd00::5"},
        {"{{ GetPublicIPs }}", "198.20.0.7 3fff::5"},
        {"{{ GetInterfaceIP `eth0` }}", "10.0.0.5"},
        {"{{ GetInterfaceIP \"^(eth|ens)\\\\d\" }}", "192.168.1.2"},
        {"{{ GetInterfaceIPs `eth1` }}", "192.168.1.2 198.20.0.7"},
        {"a{{ GetInterfaceIP `enX0` }}b", "ab"},
        {"a {{- GetPrivateIP -}} b{{/* }} */}}", "a10.0.0.5b"},
        {"{{ GetPrivateInterfaces" JOIN, "10.0.0.5 fd00::5 172.17.0.1 192.168.1.2"},
        {"{{ GetPublicInterfaces" JOIN, "3fff::5 198.20.0.7"},
        {"{{ GetDefaultInterfaces | include `type` `IPv6`" FIRST, "3fff::5"},
        {"{{ GetPrivateInterfaces | include `network` `192.168.0.0/16|10.0.0.0/8`" JOIN,
         "192.168.1.2 10.0.0.5"},
        {ALL "include `network` `10.0.0.0/25`" JOIN, ""},
        {ALL "include `rfc` `1918` | exclude `name` `^docker` | sort `-address`" JOIN,
         "192.168.1.2 10.9.0.1 10.0.0.5"},
        {ALL "include `rfc` `1918` | sort `name` | limit 2" JOIN, "172.17.0.1 10.9.0.1"},
        {ALL "include `rfc` `1918` | offset -1" JOIN, "10.9.0.1"},
        {ALL "include `rfc` `1918` | exclude `flags` `up`" JOIN, "10.9.0.1"},
        {ALL "include `flags` `loopback`" JOIN, "127.0.0.1 ::1"},
        {ALL "include `size` `23`" FIRST, "192.168.1.2"},
        {ALL "include `address` `^172.*/16$` | attr `name` }}", "docker0"},
        {ALL "include `name` `eth1` | sort `-private`" FIRST, "198.20.0.7"},
        {ALL "include `name` `^e` | unique `name` | join `name` `,` }}", "eth0,eth1"},
        {"{{ attr `address` (limit 1 (. | sort `-name`)) }}", "127.0.0.1"},
        {"{{ GetPrivateInterfaces | math `network` `+2`" JOIN,
         "10.0.0.2 fd00::2 172.17.0.2 192.168.0.2"},
        {"{{ GetPrivateInterfaces | math `network` `-2`" FIRST, "10.0.0.254"},
        {"{{ GetPrivateInterfaces | math `address` `-6`" FIRST, "9.255.255.255"},
        {"{{ GetPrivateInterfaces | math `mask` `8` | attr `string` }}", "10.0.0.0/8"},
        {ALL "include `size` `23` | attr `last_usable` }}", "192.168.1.254"},
        {ALL "include `size` `23` | attr `netmask` }}", "255.255.254.0"},
    };

    (void)state;
    check(cases, sizeof(cases) / sizeof(cases[0]), false, 0);
}

static void test_a_link_local_address_is_used_only_on_request(void **state)
{
    static const struct example advertised[] = {
        {ALL "include `name` `eth0`" FIRST, "10.0.0.5"},
        {ALL "include `name` `eth0` | limit 1" FIRST, "10.0.0.5"},
        {ALL "include `name` `eth0` | unique `name`" FIRST, "10.0.0.5"},
        {"{{ GetInterfaceIP `dummy0` }}", ""},
        {ALL "include `network` `169.254.0.0/16`" FIRST, "169.254.3.3"},
        {ALL "include `flags` `link-local unicast` | include `type` `ipv6`" FIRST, "fe80::5"},
    };
    static const struct example local[] = {
        {"{{ GetInterfaceIP `eth0` }}", "10.0.0.5"},
        {"{{ GetInterfaceIP `dummy0` }} {{ GetInterfaceIP `lo` }}", "169.254.1.1 127.0.0.1"},
        {"{{ GetInterfaceIPs `eth0` }}", "169.254.3.3 10.0.0.5 3fff::5 fd00::5"},
    };

    (void)state;
    check(advertised, sizeof(advertised) / sizeof(advertised[0]), false, 0);
    check(local, sizeof(local) / sizeof(local[0]), true, 0);
}

static void test_errors_say_what_is_wrong(void **state)
{
    static const struct example cases[] = {
        {"{{ GetPrivateIP", "{{ without }}"},
        {"{{ }}", "unexpected text"},
        {"{{ GetPrivateIP | }}", "unexpected text"},
        {"{{ (GetPrivateIP }}", "unexpected text"},
        {"{{ `a", "unterminated string"},
        {"{{ GetInterfaceIP \"\\d\" }}", "invalid escape"},
        {"{{ GetInterfaceIP `(` }}", "missing closing )"},
        {"{{ range . }}", "end the pipeline with | join \"address\" \" \""},
        {"{{ GetAllInterfaces }}", "must end with attr or join"},
        {"{{ GetPrivateIP | limit 1 }}", "arguments for limit"},
        {"{{ . | join 1 2 3 4 }}", "unexpected text"},
        {"{{ (((((((((.))))))))) }}", "nested parentheses"},
        {ALL "limit 0 | include `network` `10/8`" JOIN, "invalid network"},
        {ALL "include `color` `red`" JOIN, "invalid selector"},
        {ALL "include `flags` `fast`" JOIN, "unknown interface flag"},
        {ALL "include `rfc` `1`" JOIN, "unsupported RFC"},
        {ALL "sort `age`" JOIN, "sort criterion"},
        {ALL "offset 99" JOIN, "exceeds"},
        {ALL "math `network` `2`" JOIN, "a number with a sign"},
        {ALL "attr `color` }}", "unsupported attribute"},
        {"{{ join `name` (join `name` (join `name` (join `name` `-` .) .) .) . }}", "exceeds 8192"},
    };

    (void)state;
    check(cases, sizeof(cases) / sizeof(cases[0]), false, -1);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_results_are_those_of_consul),
        cmocka_unit_test(test_a_link_local_address_is_used_only_on_request),
        cmocka_unit_test(test_errors_say_what_is_wrong),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
