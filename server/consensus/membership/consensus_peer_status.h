#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_PEER_STATUS_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_PEER_STATUS_H

/* Receives the status reports of the other servers. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/consensus/message.h"
#include "server/consensus/peers.h"

enum {
    /* How often a server repeats its status to the other servers. A server that has a leader and
     * has caught up waits twice as long. */
    CONSENSUS_PEER_STATUS_ANNOUNCE_MS = 1000,
    /* how long a status received from another server stays valid */
    CONSENSUS_PEER_STATUS_MS = 5 * 1000,
    /* In a new cluster, each server chooses one server to write the first Raft configuration. A
     * server that changes its mind withdraws its choice and waits this long before it announces
     * another, so that the old choice has expired everywhere. */
    CONSENSUS_CHOICE_MS = 10 * 1000,
};

/* What another server last reported about itself: whether it is catching up, whether it has a
 * leader, and its health data. */
struct consensus_peer_status {
    raft_id id;
    uint64_t heard_ms;         /* when its last report arrived */
    uint64_t heard_running_ms; /* the value of loop.running_ms at that time */
    struct message_peer_status status;
    uint64_t led_changed_ms; /* when the server last gained or lost its leader; 0 if never */
    bool has_vitals; /* `condition` is current: the server has sent it since it last connected */
    struct consensus_condition condition;
    struct message_state_report state; /* all zeros unless it was sent since the server connected */
    struct message_unreached unreached;
    /* The highest feature level that it accepts, or 0 if it has not said since it last connected.
     */
    uint8_t accepted_level;
    /* `wants_primary`, the server's primary_follows_lock setting, is current: the server has sent
     * it since it last connected. */
    bool knows_primary;
    bool wants_primary;
    /* The same for allow_early_failover. Unless the server announces it, the leader must poll. */
    bool knows_early;
    bool allows_early;
    bool announces_early;
    /* The restrictions in the server's configuration, if it has ever reported them. They are not
     * forgotten when the server disconnects. */
    bool knows_acl;
    uint8_t acl_restrictions;
};

/* The status that each peer has reported, and the status that this server reports. */
struct consensus_peer_statuses {
    struct consensus_peer_status list[PEERS_MAX];
    size_t count;
    struct message_peer_status announced; /* the status that this server last sent to its peers */
    uint64_t announced_ms;
    size_t unreached_count; /* the number of voters in this server's last MESSAGE_UNREACHED */
    raft_id choice;         /* the server that this one chose to bootstrap the cluster, or 0 */
    /* earliest time at which `choice` may be set again after it was withdrawn */
    uint64_t choose_from_ms;
    enum certificate_alarm certificate_alarm; /* as in this server's struct consensus_vitals */
};

void consensus_on_peer_status(struct consensus *consensus, raft_id from, struct slice payload);
void consensus_on_vitals(struct consensus *consensus, raft_id from, struct slice payload);
/* Handles a MESSAGE_STATE_REPORT from server `from`. */
void consensus_on_state_report(struct consensus *consensus, raft_id from, struct slice payload);
/* Handles a MESSAGE_UNREACHED from server `from`. */
void consensus_on_unreached(struct consensus *consensus, raft_id from, struct slice payload);
/* Marks the health data of a disconnected server as outdated, because the server may restart with a
 * different version. Returns false if the data was missing or already outdated. */
bool consensus_vitals_forget(struct consensus *consensus, raft_id id);
/* Handles a MESSAGE_PRIMARY by recording whether server `from` has primary_follows_lock set. */
void consensus_on_primary(struct consensus *consensus, raft_id from, struct slice payload);
void consensus_on_early_setting(struct consensus *consensus, raft_id from, struct slice payload);
/* Handles a MESSAGE_FEATURE_LEVEL from server `from`. */
void consensus_on_feature_level(struct consensus *consensus, raft_id from, struct slice payload);
/* Handles a MESSAGE_ACL from server `from`. */
void consensus_on_acl(struct consensus *consensus, raft_id from, struct slice payload);

#endif
