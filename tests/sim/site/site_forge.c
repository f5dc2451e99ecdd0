/* A compromised application host, which forges gossip about all other hosts. With ACLs, that must
 * change neither the lock, nor the names, nor the Raft configuration. */

#include <stdio.h>
#include <string.h>

#include "server/gossip/core/gossip_message.h"
#include "server/gossip/membership.h"
#include "tests/sim/site/site.h"

enum lie {
    LIE_FAILED,   /* The member has moved to the forger's address, and has died there. */
    LIE_LEFT,     /* It has left. */
    LIE_PRUNED,   /* It has left, and must be forgotten. */
    LIE_MOVED,    /* It is alive at an address that drops all packets. */
    LIE_REPLACED, /* Its name belongs to a node with another ID. */
    LIE_RENAMED,  /* Its ID belongs to a node with another name. */
    LIE_SHADOWED, /* Another node has its address. */
    LIES
};

/* The truth about each node, from before the first lie. */
static struct {
    char tags[GOSSIP_META_BYTES_MAX];
    size_t tags_size, id_at;
    uint8_t versions[GOSSIP_VERSION_BYTES];
} truths[HOSTS_MAX];
static enum lie lies[HOSTS_MAX];
static const struct membership *memberships[ALL_HOSTS];
static uint32_t serial; /* the incarnation and the Lamport time of the last forged message */
static bool relentless; /* All hosts get the same lie, faster than they can refute it. */
static int forger_fd;

WRAP(int, membership_new,
     (const struct membership_options *options, struct membership **out, struct errmsg *err))
{
    const int rc = REAL(membership_new)(options, out, err);

    memberships[process_current()->host->index] = rc == 0 ? *out : NULL;
    return rc;
}

static uint64_t pick(uint64_t low, uint64_t high)
{
    return random_from(&site.random, low, high);
}

static void forge(enum message_type type, struct message message)
{
    struct buffer packet = {0};

    serial += 10;
    message.ltime = message.incarnation = serial;
    if (type == MESSAGE_LEAVE) {
        buffer_put_u8(&packet, MESSAGE_USER);
    }
    message_write(&packet, type, &message);
    for (size_t i = 0; i < site.node_count; i++) {
        const struct sockaddr_in to = net_address(&hosts[i], PORT_GOSSIP);

        /* The victim would refute the message. */
        if (!slice_equal(message.node, slice_from_text(hosts[i].name))) {
            net_send_to(forger_fd, &to, buffer_slice(&packet));
        }
    }
    buffer_deinit(&packet);
    thread_sleep(2 * MS); /* The messages must arrive in order. */
}

/* Announces a member at `host` that has the tags of node `victim`. */
static void forge_alive(size_t victim, const char *name, const struct host *host, bool other_id)
{
    const struct sockaddr_in address = net_address(host, PORT_GOSSIP);
    char tags[GOSSIP_META_BYTES_MAX];

    memcpy(tags, truths[victim].tags, sizeof(tags));
    if (other_id) {
        memset(tags + truths[victim].id_at, 'f', 8);
    }
    forge(MESSAGE_ALIVE, (struct message){.node = slice_from_text(name),
                                          .addr = slice_from((const char *)&address.sin_addr, 4),
                                          .port = PORT_GOSSIP,
                                          .meta = slice_from(tags, truths[victim].tags_size),
                                          .vsn = slice_from((const char *)truths[victim].versions,
                                                            GOSSIP_VERSION_BYTES)});
}

static void tell(enum lie lie, size_t victim)
{
    const struct host *own = process_current()->host;
    const char *name = hosts[victim].name;
    const struct slice node = slice_from_text(name);
    char alias[64];

    (void)snprintf(alias, sizeof(alias), "not-%.32s", name);
    if (lie == LIE_SHADOWED) {
        forge_alive(victim, alias, &hosts[victim], true);
        return;
    }
    forge_alive(victim, name, lie == LIE_FAILED ? own : &hosts[HOSTS_MAX - 1], false);
    if (lie == LIE_LEFT || lie == LIE_PRUNED) {
        forge(MESSAGE_LEAVE, (struct message){.node = node, .prune = lie == LIE_PRUNED});
    }
    if (lie != LIE_MOVED) {
        forge(MESSAGE_DEAD, (struct message){.node = node, .from = node});
    }
    if (lie == LIE_REPLACED) {
        forge_alive(victim, name, own, true);
    } else if (lie == LIE_RENAMED) {
        forge_alive(victim, alias, own, false);
    }
}

static void forger_main(void *context)
{
    const struct sockaddr_in address = net_address(process_current()->host, 9301);

    (void)context;
    forger_fd = net_open(process_current(), SOCK_DGRAM);
    (void)net_bind(forger_fd, &address);
    for (;; thread_sleep(relentless ? 100 * MS : pick(200 * MS, 8 * SECOND))) {
        for (size_t i = 0; i < site.node_count - 1; i++) {
            tell(lies[i], i);
        }
    }
}

/* Checks for `duration` that the site stays as it is. */
static void watch(const struct node *primary, uint64_t duration)
{
    for (const uint64_t end = now + duration; now < end; thread_sleep(50 * MS)) {
        const char *problem = check_unsettled();

        if (problem == NULL && primary->patroni->role != ROLE_PRIMARY) {
            problem = "the primary has changed";
        }
        if (problem == NULL && node_voters(check_leader()) != (1U << site.server_count) - 1) {
            problem = "the voters have changed";
        }
        if (problem != NULL && check_exceeds(CHECK_ISOLATION, 1)) {
            fail("isolation: %s because of forged gossip", problem);
        }
    }
}

void fault_forge(void)
{
    const struct node *primary = site.databases;
    struct node *restarted = &site.nodes[pick(0, site.node_count - 2)];

    relentless = !relentless;
    thread_sleep(CONTACT_TIME_MAX);
    while (primary->patroni->role != ROLE_PRIMARY) {
        primary++;
    }
    for (size_t i = 0; i < site.node_count; i++) {
        const struct member *self = membership_at(memberships[i], 0);

        memcpy(truths[i].tags, self->tags.data, self->tags.size);
        memcpy(truths[i].versions, self->versions, sizeof(self->versions));
        truths[i].tags_size = self->tags.size;
        truths[i].id_at = (size_t)(member_tag(self, "id").data - self->tags.data);
        lies[i] = relentless && i > 0 ? lies[0] : (enum lie)pick(0, LIES - 1);
        trace("lie %d is told about %s", (int)lies[i], hosts[i].name);
    }
    hosts[HOSTS_MAX - 1].off = true;
    struct process *forger = process_start(&hosts[site.node_count - 1], forger_main, NULL);

    watch(primary, 40 * SECOND);
    /* A restarted agent or server must find its way back without gossip. */
    node_kill(restarted, false);
    thread_sleep(pick(0, SECOND));
    node_start(restarted);
    thread_sleep(20 * SECOND);
    watch(primary, 5 * SECOND);
    process_kill(forger);
}
