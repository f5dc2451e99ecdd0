/* The texts of the consensus module's errors. If Consul has the same error, the text is Consul's,
 * because clients compare error texts. A follower also identifies the leader's errors by their text
 * (consensus_error_from), so those texts must stay the same across versions. */

#include "server/consensus/consensus_error.h"

#include "kv/util/macros.h"

static const struct {
    enum consensus_error error;
    const char *text;
} consensus_errors[] = {
    {CONSENSUS_ENOLEADER, "No cluster leader"},
    {CONSENSUS_ELOST, "leadership lost while committing log"},
    {CONSENSUS_EBUSY, "too many writes are waiting, try again"},
    {CONSENSUS_EUNANSWERED, "timed out waiting for the leader; the outcome is unknown"},
    {CONSENSUS_EUNCOMMITTED, "timed out waiting for the commit; the outcome is unknown"},
    {CONSENSUS_EMALFORMED, "the write is malformed or exceeds a limit"},
    {CONSENSUS_EUNKNOWN, "the leader does not know this kind of write"},
    {CONSENSUS_EUPGRADING, "the write uses a feature that not all servers are known to support: "
                           "upgrade and start all servers"},
    {CONSENSUS_ETOOLARGE, "the write is too large"},
    {CONSENSUS_ELOGFULL, "no space left on the Raft log's disk, or too many open files: writes are "
                         "refused until that is over"},
    {CONSENSUS_EDISK, "the disk of the leader's Raft log does not answer and no other server can "
                      "take over: check the disk of data_dir"},
    {CONSENSUS_EQUORUMDISK, "too few servers can store writes: check the disk of data_dir on each "
                            "server"},
    {CONSENSUS_EFULL,
     "no space left for the state: free disk space or raise limits.state_max_size"},
    {CONSENSUS_EFULLHERE, "no space left for the state of this server: give it more memory"},
    {CONSENSUS_ESTOPPED, "the server is shutting down"},
    {CONSENSUS_EREFUSED,
     "the leader refused the write with an error that this version does not recognize"},
};

enum { CONSENSUS_ERROR_COUNT = ARRAY_COUNT(consensus_errors) };

const char *consensus_strerror(enum consensus_error error)
{
    for (size_t i = 0; i < CONSENSUS_ERROR_COUNT; i++) {
        if (consensus_errors[i].error == error) {
            return consensus_errors[i].text;
        }
    }
    return "success";
}

enum consensus_error consensus_error_from(struct slice text)
{
    for (size_t i = 0; i < CONSENSUS_ERROR_COUNT; i++) {
        if (slice_equal(text, slice_from_text(consensus_errors[i].text))) {
            return consensus_errors[i].error;
        }
    }
    return CONSENSUS_EREFUSED;
}
