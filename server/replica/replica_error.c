/* The texts of the replica's errors. If Consul has the same error, the text is Consul's, because
 * clients compare error texts. A follower also identifies the leader's errors by their text
 * (replica_error_from), so those texts must stay the same across versions. */

#include "server/replica/replica_error.h"

#include "kv/util/macros.h"

static const struct {
    enum replica_error error;
    const char *text;
} replica_errors[] = {
    {REPLICA_ENOLEADER, "No cluster leader"},
    {REPLICA_ELOST, "leadership lost while committing log"},
    {REPLICA_EBUSY, "too many writes are waiting, try again"},
    {REPLICA_EUNANSWERED, "timed out waiting for the leader; the outcome is unknown"},
    {REPLICA_EUNCOMMITTED, "timed out waiting for the commit; the outcome is unknown"},
    {REPLICA_EMALFORMED, "the write is malformed or exceeds a limit"},
    {REPLICA_EUNKNOWN, "the leader does not know this kind of write"},
    {REPLICA_EUPGRADING, "the write uses a feature that not all servers are known to support: "
                         "upgrade and start all servers"},
    {REPLICA_ETOOLARGE, "the write is too large"},
    {REPLICA_ELOGFULL, "no space left on the Raft log's disk, or too many open files: writes are "
                       "refused until that is over"},
    {REPLICA_EDISK, "the disk of the leader's Raft log does not answer and no other server can "
                    "take over: check the disk of data_dir"},
    {REPLICA_EQUORUMDISK, "too few servers can store writes: check the disk of data_dir on each "
                          "server"},
    {REPLICA_EFULL, "no space left for the state: free disk space or raise limits.state_max_size"},
    {REPLICA_EFULLHERE, "no space left for the state of this server: give it more memory"},
    {REPLICA_ESTOPPED, "the server is shutting down"},
    {REPLICA_EREFUSED,
     "the leader refused the write with an error that this version does not recognize"},
};

enum { REPLICA_ERROR_COUNT = ARRAY_COUNT(replica_errors) };

const char *replica_strerror(enum replica_error error)
{
    for (size_t i = 0; i < REPLICA_ERROR_COUNT; i++) {
        if (replica_errors[i].error == error) {
            return replica_errors[i].text;
        }
    }
    return "success";
}

enum replica_error replica_error_from(struct slice text)
{
    for (size_t i = 0; i < REPLICA_ERROR_COUNT; i++) {
        if (slice_equal(text, slice_from_text(replica_errors[i].text))) {
            return replica_errors[i].error;
        }
    }
    return REPLICA_EREFUSED;
}
