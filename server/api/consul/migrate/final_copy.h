#ifndef SERVER_API_CONSUL_MIGRATE_FINAL_COPY_H
#define SERVER_API_CONSUL_MIGRATE_FINAL_COPY_H

/* Completes a switch from Consul that `proconsul migrate` has begun, in case that command is killed
 * (final_copy.c). The server downloads a snapshot from the leaving Consul server,
 * restores it and records the switch. It uses the snapshot only if Consul had stopped accepting
 * writes before it was taken. All code runs on the event loop thread. */

#include <uv.h>

#include "server/config/config.h"
#include "server/gossip/membership.h"
#include "server/net/port.h"
#include "server/state/commands/migration.h"

enum {
    /* The command has this long after Consul's last write to complete the switch itself. */
    FINAL_COPY_DELAY_MS = 1000,
};

/* The pointers are borrowed until final_copy_free. */
struct final_copy_options {
    uv_loop_t *loop;
    const struct config *config;
    const struct trust *trust;
    const char *spool_dir;                 /* the directory for the snapshot */
    const struct migration_record *record; /* The owner keeps it current. */
};

struct final_copy;

/* Starts to copy from the Consul server `source` to this server, `self`. Both are borrowed for the
 * call. A step that fails is logged and repeated until final_copy_free. Returns NULL if memory runs
 * out. */
struct final_copy *final_copy_new(const struct final_copy_options *options,
                                  const struct member *source, const struct member *self);
/* Returns true if the server has cancelled the restore of `proconsul migrate` and is doing its own.
 * Abandoning the copy would then leave nobody to complete the switch. Accepts NULL. */
bool final_copy_is_restoring(const struct final_copy *copy);
/* Abandons the copy. Call it as soon as the phase is no longer MIGRATION_SWITCHING, or a Consul
 * server has returned. Accepts NULL. */
void final_copy_free(struct final_copy *copy);

#endif
