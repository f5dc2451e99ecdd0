#ifndef SERVER_STATE_TABLES_RESTORE_RECORD_H
#define SERVER_STATE_TABLES_RESTORE_RECORD_H

/* The encoding of a record in a restore. restore.h describes the restore itself. */

#include "kv/store.h"
#include "kv/util/buffer.h"

/* Appends a record to a chunk of restore data. The record is encoded as two strings. The first
 * holds the table number (one byte) and the key, and the second holds the value. A chunk is
 * valid only if restore_takes accepts all of its tables. Sets out->failed if memory
 * runs out. */
void restore_record_put(struct buffer *out, enum store_table table, struct slice key,
                        struct slice value);
/* Like restore_record_put, but builds the catalog key from `node` and `id`. `id` is a service ID, a
 * check ID or empty. Returns false and appends nothing if a name is invalid. */
bool restore_record_put_named(struct buffer *out, enum store_table table, struct slice node,
                              struct slice id, struct slice value);

#endif
