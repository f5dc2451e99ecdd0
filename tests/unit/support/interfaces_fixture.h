#ifndef TESTS_UNIT_SUPPORT_INTERFACES_FIXTURE_H
#define TESTS_UNIT_SUPPORT_INTERFACES_FIXTURE_H

/* The network interfaces of an imaginary machine, for tests of address templates. */

#include <stdio.h>
#include <string.h>

#include "server/config/template.h"

enum { FIXTURE_INTERFACES = 12 };

/* Fills `items` and returns a list that borrows them. eth0 has the default route. */
static inline struct interfaces fixture_interfaces(struct interface items[FIXTURE_INTERFACES])
{
    static const char *const rows[FIXTURE_INTERFACES][2] = {
        {"lo", "127.0.0.1/8"},        {"lo", "::1/128"},
        {"docker0", "172.17.0.1/16"}, {"eth0", "169.254.3.3/16"},
        {"eth0", "10.0.0.5/24"},      {"eth0", "3fff::5/48"},
        {"eth0", "fd00::5/64"},       {"eth0", "fe80::5/64"},
        {"eth1", "192.168.1.2/23"},   {"eth1", "198.20.0.7/24"},
        {"dummy0", "169.254.1.1/32"}, {"down0", "10.9.0.1/12"},
    };

    for (size_t i = 0; i < FIXTURE_INTERFACES; i++) {
        const char *name = rows[i][0];

        items[i] = (struct interface){.is_default = strcmp(name, "eth0") == 0};
        items[i].flags |= strcmp(name, "down0") != 0 ? IFF_UP : 0;
        items[i].flags |= strcmp(name, "lo") == 0 ? IFF_LOOPBACK : IFF_BROADCAST;
        (void)snprintf(items[i].name, sizeof(items[i].name), "%s", name);
        (void)cidr_parse(rows[i][1], &items[i].address);
    }
    return (struct interfaces){items, FIXTURE_INTERFACES};
}

#endif
