/* Chooses the address of an agent whose bind_addr begins with CONFIG_AUTOMATIC_ADDRESS. A wrong
 * address cuts the agent off, and a primary on its host then loses its lock. */

#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "server/base/log.h"
#include "server/config/interfaces.h"
#include "server/daemon/daemon_internal.h"
#include "server/gossip/previous_address.h"
#include "server/net/address.h"
#include "server/net/stream.h"

/* What the choice depends on. */
struct address_facts {
    struct interfaces host;
    /* The entries of retry_join that are IP addresses. A name is not resolved, because its lookup
     * could delay the start. */
    struct sockaddr_storage servers[CONFIG_ADDRESSES_MAX];
    size_t server_count;
};

static void read_servers(const struct config *config, struct address_facts *facts)
{
    for (size_t i = 0; i < config->retry_join_count; i++) {
        char ip[INET6_ADDRSTRLEN];
        uint16_t port;

        if (address_parse(config->retry_join[i], (uint16_t)config->serf_lan_port, ip, sizeof(ip),
                          &port) &&
            stream_address(ip, port, &facts->servers[facts->server_count]) == 0) {
            facts->server_count++;
        }
    }
}

static int family_of(const struct interface *item)
{
    return item->address.ip_size == 4 ? AF_INET : AF_INET6;
}

/* Returns whether a server has the IP version of `item`, or no server's address is known. */
static bool suits_servers(const struct address_facts *facts, const struct interface *item)
{
    for (size_t i = 0; i < facts->server_count; i++) {
        if (facts->servers[i].ss_family == family_of(item)) {
            return true;
        }
    }
    return facts->server_count == 0;
}

/* Returns the host's address `ip`, or NULL if the host lacks it or it suits no server. */
static const struct interface *find_usable(const struct address_facts *facts, const char *ip)
{
    const struct interface *item = interfaces_find(&facts->host, ip);

    if (item == NULL || !suits_servers(facts, item)) {
        return NULL;
    }
    return item;
}

/* Returns the address from which the kernel would send to `server`, or NULL if there is no route.
 * Connecting a UDP socket sends nothing, so the server need not be reachable. */
static const struct interface *find_source(const struct address_facts *facts,
                                           const struct sockaddr_storage *server)
{
    const int fd = socket(server->ss_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    struct sockaddr_storage source;
    socklen_t size = sizeof(source);
    char ip[INET6_ADDRSTRLEN];

    if (fd < 0) {
        return NULL;
    }
    const bool routed = connect(fd, (const struct sockaddr *)server, sizeof(*server)) == 0 &&
                        getsockname(fd, (struct sockaddr *)&source, &size) == 0 &&
                        address_format_ip((struct sockaddr *)&source, ip, sizeof(ip)) == 0;

    (void)close(fd); /* Nothing was sent. */
    return routed ? interfaces_find(&facts->host, ip) : NULL;
}

/* Returns the address that is on the route to the servers, or NULL if there is no route. */
static const struct interface *find_routed(const struct address_facts *facts)
{
    const struct interface *doubtful = NULL;

    for (size_t i = 0; i < facts->server_count; i++) {
        const struct interface *source = find_source(facts, &facts->servers[i]);

        if (source == NULL) {
            continue;
        }
        source = interfaces_prefer_stable(&facts->host, source);
        if (interface_is_stable(source)) {
            return source;
        }
        if (doubtful == NULL) {
            doubtful = source;
        }
    }
    return doubtful;
}

/* Returns the address to use without any evidence. That is the result of the template, or else any
 * address, preferably one that other hosts could reach. */
static const struct interface *guess(const struct config *config, const struct address_facts *facts)
{
    const struct interface *found = find_usable(facts, config->bind_addr);

    for (size_t i = 0; i < facts->host.count && found == NULL; i++) {
        const struct interface *item = &facts->host.items[i];

        if (interface_is_global(item) && suits_servers(facts, item)) {
            found = item;
        }
    }
    return found;
}

/* Returns the address to use, or NULL if the host has none. Logs a warning if it is a guess. */
static const struct interface *choose(struct daemon *daemon, const struct address_facts *facts)
{
    const struct config *config = daemon->config;
    const struct previous_address_options options = {.loop = daemon->loop,
                                                     .data_dir = config->data_dir,
                                                     .node_name = config->node_name,
                                                     .servers = facts->servers,
                                                     .server_count = facts->server_count,
                                                     .key = config->encrypt.key,
                                                     .send_plain =
                                                         !config->encrypt_verify_outgoing};
    const struct interface *routed = find_routed(facts);
    const struct interface *found;
    char previous[INET6_ADDRSTRLEN] = "";

    switch (previous_address_find(&options, previous)) {
    case PREVIOUS_ADDRESS_FOUND:
        found = find_usable(facts, previous);
        if (found != NULL) {
            return found;
        }
        log_write(LOG_WARN, "agent",
                  "the previous address %s is gone or cannot reach the servers, choosing another",
                  previous);
        if (interfaces_find(&facts->host, previous) == NULL) {
            memcpy(daemon->lost_address, previous, sizeof(previous));
        }
        break;
    case PREVIOUS_ADDRESS_UNKNOWN:
        /* The previous version has used the template, so that gives its address unless the host
         * has changed. An address is saved only once it has worked, so a restart asks again. */
        found = find_usable(facts, config->bind_addr);
        if (found == NULL || found == routed) {
            break;
        }
        log_write(LOG_WARN, "agent",
                  "no server has reported this agent's previous address, assuming %s; restart the "
                  "agent if it does not join once the servers are reachable",
                  config->bind_addr);
        return found;
    case PREVIOUS_ADDRESS_NONE:
        break;
    }
    if (routed != NULL) {
        return routed;
    }
    log_write(LOG_WARN, "agent",
              "this host has no route to an IP address in retry_join, so its address is a guess; "
              "correct the network and restart the agent, or set bind_addr");
    return guess(config, facts);
}

static int use_address(struct config *config, const struct interface *chosen, struct errmsg *err)
{
    char ip[INET6_ADDRSTRLEN];

    if (chosen == NULL) {
        return errmsg_set(err, -1, "this host has no address; start its network, or set bind_addr");
    }
    /* The call cannot fail, because `ip` has room for any address. */
    (void)inet_ntop(family_of(chosen), chosen->address.ip, ip, sizeof(ip));
    if (!interface_is_stable(chosen)) {
        log_write(LOG_WARN, "agent",
                  "the address %s may be temporary or move to another host; give this host a "
                  "stable one, and set it as bind_addr",
                  ip);
    }
    return config_set_bind_addr(config, ip, err);
}

int daemon_choose_address(struct daemon *daemon, struct errmsg *err)
{
    struct address_facts facts = {0};

    if (!daemon->config->chooses_address) {
        return 0;
    }
    read_servers(daemon->config, &facts);
    int rc = interfaces_read(&facts.host, err);

    if (rc == 0) {
        rc = use_address(daemon->config, choose(daemon, &facts), err);
    }
    free(facts.host.items);
    return rc;
}

/* While a host boots, its private network may come up after the agent has started. */
void daemon_address_tick(struct daemon *daemon)
{
    struct interfaces host;
    struct errmsg ignored; /* The next call tries again. */

    if (daemon->lost_address[0] == '\0' || daemon->membership == NULL) {
        return;
    }
    if (membership_count(daemon->membership) > 1) {
        daemon->lost_address[0] = '\0';
        return;
    }
    if (interfaces_read(&host, &ignored) == 0 &&
        interfaces_find(&host, daemon->lost_address) != NULL) {
        log_write(LOG_ERROR, "agent",
                  "cannot join from %s, and the previous address %s is back; exiting, start the "
                  "agent again to use it",
                  daemon->config->bind_addr, daemon->lost_address);
        uv_stop(daemon->loop);
    }
    free(host.items);
}
