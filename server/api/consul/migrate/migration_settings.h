#ifndef SERVER_API_CONSUL_MIGRATE_MIGRATION_SETTINGS_H
#define SERVER_API_CONSUL_MIGRATE_MIGRATION_SETTINGS_H

/* The settings that decide whether a request succeeds. `proconsul migrate` checks that they are
 * equal on all servers, and compares them with Consul's. */

#include <jansson.h>
#include <stdint.h>

struct config;
struct trust;

/* Returns the settings under the names of their configuration keys. The caller owns the result,
 * from which members are missing if memory runs out. */
json_t *migration_settings(const struct config *config, const struct trust *trust);
/* Returns a hash of the settings, or 0 if memory runs out. */
uint64_t migration_settings_digest(const struct config *config, const struct trust *trust);

#endif
