/* Reads what Patroni's REST API reports about PostgreSQL. */

#include "server/state/patroni/patroni_api.h"

#include "server/state/patroni/patroni_json.h"

bool patroni_api_is_promoted(struct slice body)
{
    return patroni_json_number(patroni_json_get(patroni_json_get(body, "xlog"), "location")) > 0;
}

bool patroni_api_is_replica(struct slice body)
{
    return patroni_json_is(patroni_json_get(body, "role"), "replica");
}

bool patroni_standby_next(struct slice *standbys, struct slice *name)
{
    if (standbys->size == 0) {
        return false;
    }
    const char *comma = memchr(standbys->data, ',', standbys->size);

    *name = *standbys;
    *standbys = SLICE_EMPTY;
    if (comma != NULL) {
        const size_t size = (size_t)(comma - name->data);

        *standbys = slice_from(comma + 1, name->size - size - 1);
        name->size = size;
    }
    return true;
}

/* `rows` is an array with the rows of pg_stat_replication. */
static bool commits_wait_for(struct slice rows, struct slice standby)
{
    struct slice row;
    bool waits = false;

    while (patroni_json_next(&rows, &row)) {
        const struct slice name = patroni_json_text(patroni_json_get(row, "application_name"));
        const struct slice state = patroni_json_get(row, "sync_state");

        /* A replica in the state "potential" or "quorum" could acknowledge a commit instead. */
        if (!patroni_json_is(state, "sync async")) {
            return false;
        }
        waits |= patroni_json_is(state, "sync") && slice_equal_nocase(name, standby);
    }
    return waits;
}

bool patroni_api_is_fenced(struct slice body, struct slice standbys)
{
    const struct slice rows = patroni_json_get(body, "replication");
    bool fenced = standbys.size > 0 && patroni_json_get(body, "pause").size == 0;
    struct slice standby;

    while (fenced && patroni_standby_next(&standbys, &standby)) {
        fenced = commits_wait_for(rows, standby);
    }
    return fenced;
}
