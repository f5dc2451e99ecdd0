#ifndef SERVER_FENCE_FENCE_POSTGRES_H
#define SERVER_FENCE_FENCE_POSTGRES_H

/* What a fence does with PostgreSQL's data directory and processes. Any thread may call these
 * functions. */

#include "server/fence/fence_file.h"
#include "server/fence/fence_rule.h"

enum fence_postmaster { FENCE_POSTMASTER_GONE, FENCE_POSTMASTER_RUNS, FENCE_POSTMASTER_STOPS };

/* Returns the state, given the start of pg_control. If it is unknown, `problem` says why.
 * `system_id` is the cluster's, or 0. */
enum fence_postgres fence_postgres_classify(struct slice control, uint64_t system_id,
                                            enum fence_postmaster postmaster, bool standby_signal,
                                            struct errmsg *problem);

struct fence_inspection {
    enum fence_postgres state;
    uint64_t system_id;       /* in pg_control, or 0 */
    char real_path[PATH_MAX]; /* "" if the directory is missing */
    struct errmsg problem;    /* why the state is unknown */
    bool wrong_user;          /* This process could not stop PostgreSQL. */
};
/* These two wait for the disk. */
void fence_postgres_inspect(const char *data_dir, uint64_t system_id, struct fence_inspection *out);
/* Creates standby.signal durably, unless the directory has no pg_control. Returns 0 or errno. */
int fence_postgres_mark(const char *data_dir);

/* Sends the signal to each process of PostgreSQL that works in `real_path`, and resumes it. Returns
 * false if there was none that may still run. It reads only /proc. */
bool fence_postgres_signal(const char *real_path, int number);

#endif
