#ifndef SERVER_API_CONSUL_MIGRATE_ADMISSION_H
#define SERVER_API_CONSUL_MIGRATE_ADMISSION_H

/* Decides how the gossip of a server or client agent treats Consul servers, depending on who owns
 * the site's data (admission.c). None of these functions can fail. */

#include "server/api/consul/migrate/delayed_join.h"
#include "server/gossip/membership.h"
#include "server/state/commands/migration.h"

/* Only a server changes the first three members. */
struct admission {
    /* The phase that this server knows. With MIGRATION_NONE, the tags of the live servers decide.
     */
    enum migration_phase phase;
    bool delays_joins; /* membership_join() uses `joins`. */
    bool rebuilding;   /* The phase is unknown, because of consensus_is_rebuilding(). */
    struct delayed_joins joins;
};

/* Initializes `admission`, and returns the callbacks for membership_options. `admission` must not
 * move until the membership has been freed. */
struct membership_policy admission_start(struct admission *admission, uv_loop_t *loop);
/* Fails the delayed joins. Call it before membership_free. Accepts a zeroed struct. */
void admission_stop(struct admission *admission);

/* Returns whether Proconsul owns the site's data. Consul servers are then refused, because Consul's
 * agents would use them and see old data or none. */
bool admission_refuses_consul(const struct admission *admission,
                              const struct membership *membership);
/* Returns whether the member is a server that advertises that Proconsul, and not Consul, has the
 * data of its datacenter. */
bool member_owns_data(const struct member *member);

#endif
