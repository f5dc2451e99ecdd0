/* Derives gossip's admission settings from the phase of a migration.
 *
 * A Consul agent uses any server that gossip shows it. While Proconsul owns the data, its
 * members therefore expel a Consul server: they announce that it has left, with an incarnation
 * number that it cannot refute. An agent may know the server for a fraction of a second, and
 * remembers the announcement until it restarts. An agent cannot be kept away if it reaches no
 * Proconsul member, or only servers that were cut off before the switch.
 *
 * Another site's servers must never be expelled, so members refuse to merge with a pool that has
 * a Consul server and none of their own members. This protection has gaps while no live server
 * advertises that Proconsul owns the data, as after a restart of all servers. A client agent
 * then accepts another site's join, `proconsul join` is obeyed, and that site's servers are
 * later expelled. Separate sites therefore need different gossip keys or datacenter names. */

#include "server/api/consul/migrate/admission.h"

#include "server/gossip/pool.h"

static bool phase_owns_data(enum migration_phase phase)
{
    return phase == MIGRATION_SWITCHED || phase == MIGRATION_RETURNING ||
           phase == MIGRATION_ESTABLISHED;
}

/* Returns the phase that a member advertises, or MIGRATION_PHASES if there is none. */
static enum migration_phase member_phase(const struct member *member)
{
    return migration_phase_parse(member_tag(member, MEMBER_TAG_MIGRATION));
}

bool member_owns_data(const struct member *member)
{
    return phase_owns_data(member_phase(member));
}

/* Returns the phase that decides who owns the data. */
static enum migration_phase deciding_phase(const struct admission *admission,
                                           const struct membership *membership)
{
    /* A server that knows the phase does not rely on the other servers' tags, which lag. */
    if (admission->phase != MIGRATION_NONE) {
        return admission->phase;
    }
    for (size_t i = 0; i < membership_server_count(membership); i++) {
        const struct member *server = membership_at(membership, i);

        if (server->status == MEMBER_ALIVE && member_owns_data(server)) {
            return member_phase(server);
        }
    }
    return MIGRATION_NONE;
}

bool admission_refuses_consul(const struct admission *admission,
                              const struct membership *membership)
{
    return phase_owns_data(deciding_phase(admission, membership));
}

static struct membership_admission policy_admission(void *context,
                                                    const struct membership *membership)
{
    const struct admission *admission = context;
    const enum migration_phase phase = deciding_phase(admission, membership);

    return (struct membership_admission){
        .refuses_consul = phase_owns_data(phase),
        /* An expulsion cannot be undone, and the data may have been returned to Consul by now. */
        .expels_consul = phase_owns_data(phase) && phase != MIGRATION_RETURNING,
        /* Only after a migration does an agent of this site have a reason to know a Consul server.
         */
        .admits_strays = phase == MIGRATION_SWITCHED,
        .undecided = admission->rebuilding,
    };
}

static bool policy_on_peeked(void *context, bool requested, bool consul, bool proconsul)
{
    struct admission *admission = context;

    admission->joins.consul_ahead |= requested && consul;
    return consul && !proconsul;
}

static void policy_join(void *context, struct membership *membership, const char *address,
                        void (*done)(void *context, const char *failure), void *done_context)
{
    struct admission *admission = context;

    if (admission->delays_joins) {
        delayed_joins_start(&admission->joins, membership, address, done, done_context);
    } else {
        pool_join(membership_pool(membership), address, done, done_context);
    }
}

struct membership_policy admission_start(struct admission *admission, uv_loop_t *loop)
{
    *admission = (struct admission){.phase = MIGRATION_NONE, .joins.loop = loop};
    return (struct membership_policy){.context = admission,
                                      .admission = policy_admission,
                                      .on_peeked = policy_on_peeked,
                                      .join = policy_join};
}

void admission_stop(struct admission *admission)
{
    delayed_joins_resume(&admission->joins, "the agent is shutting down");
}
