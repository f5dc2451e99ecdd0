#ifndef SERVER_CLUSTER_BACKUP_BACKUP_STATUS_H
#define SERVER_CLUSTER_BACKUP_BACKUP_STATUS_H

/* The state of a server's scheduled backups, as the log, the metrics and the HTTP API report it. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"

struct backup_status {
    bool enabled; /* There is a directory. The other members are zero without one. */
    uint64_t interval_ms;
    uint64_t last_ms; /* the Unix time of the newest verified backup; 0 if there is none */
    uint64_t age_ms;  /* the time since that backup, or else since backups were enabled */
    bool overdue;     /* Two backups in a row are missing. */
    /* why the last attempt failed, or that too few backups fit; empty if neither is the case */
    char error[ERRMSG_BYTES_MAX];
};

/* Appends the status as a JSON object. Sets out->failed if memory runs out. */
void backup_status_put_json(struct buffer *out, const struct backup_status *status);

#endif
