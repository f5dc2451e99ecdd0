#ifndef SERVER_CLI_CLI_GUARD_H
#define SERVER_CLI_CLI_GUARD_H

/* Keeps a command from harming a running Patroni cluster, unless it has the option -force.
 *
 * A command announces all its changes, and makes them only if cli_guard_permits returns true. Each
 * announcement may ask the servers, and prints what it finds. If they cannot tell, it prints a
 * warning, and the change is permitted. */

#include <jansson.h>

#include "server/cli/core/cli_call.h"
#include "server/state/patroni/patroni_harm.h"

/* The entry for a command's table of options. */
#define CLI_GUARD_FORCE                                                                            \
    {"force", CLI_SWITCH, NULL, "Proceeds even if that harms a running Patroni cluster."}

/* Initialize only `call`, which is borrowed. */
struct cli_guard {
    const struct cli_call *call;
    bool refuses;
    bool warned;
    bool unanswered; /* A request has failed, so no further one delays the command. */
};

/* Announces HARM_WRITE or HARM_DELETE for a key, or HARM_DELETE_ALL for all keys that begin with
 * `key`. */
void cli_guard_key(struct cli_guard *guard, enum harm_action action, struct slice key,
                   struct slice value);
/* Announces that the agent's service `id` leaves DNS, or its whole node if `id` is NULL. `alone`
 * says that the command leaves the agent's other services as they are. */
void cli_guard_service(struct cli_guard *guard, const char *id, bool alone);
/* Announces a registration that may replace the agent's service `id`. */
void cli_guard_registration(struct cli_guard *guard, const char *id, const json_t *definition,
                            bool alone);
/* Returns true if no change was found harmful. Otherwise prints how to proceed. */
bool cli_guard_permits(const struct cli_guard *guard);

/* Checks by itself whether `key` may get this earlier `value`, and prints why not. It is stricter:
 * a change that cannot be checked needs -force, and some keys are refused even with that. */
bool cli_guard_undo(const struct cli_call *call, struct slice key, struct slice value);

#endif
