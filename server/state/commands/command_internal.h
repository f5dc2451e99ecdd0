#ifndef SERVER_STATE_COMMANDS_COMMAND_INTERNAL_H
#define SERVER_STATE_COMMANDS_COMMAND_INTERNAL_H

/* The decoded form of a command, shared by the decoder (command_record.c) and the state machine
 * (command.c). */

#include "server/state/commands/catalog_register.h"
#include "server/state/commands/command.h"

/* A decoded command. Its slices borrow from the encoded bytes. */
struct command {
    enum command_type type;
    uint64_t now_ms;
    /* True if the encoded command is a COMMAND_JOURNALED, which carries details for the journal in
     * `origin`. If it wraps another command, `type` is the wrapped command's type. */
    bool journaled;
    struct journal_entry origin;
    /* The encoded facts of a COMMAND_GUARDED, or empty. `type` is the wrapped command's type. */
    struct slice guard;
    bool sequenced; /* The command is wrapped in a COMMAND_SEQUENCED, which carries `sequence`. */
    struct write_sequence sequence;
    /* The gossip member's status in a COMMAND_MEMBER. The member's node and checks are in
     * `registration`. */
    enum catalog_member_status member_status;
    union {
        struct {
            enum command_kv_verb verb;
            uint64_t flags;
            uint64_t cas;          /* Only the CAS verbs have this field, */
            enum lock_trust trust; /* and only a lock has this one. */
            struct uuid session;
            struct slice key;
            struct slice value;
        } kv;
        struct session create;
        struct {
            struct uuid id;
            struct slice cause;
        } destroy;
        struct {
            struct uuid id;
            struct slice accessor;
        } session_token;
        struct catalog_registration registration;
        struct {
            struct slice node;
            struct slice service_id;
            struct slice check_id;
        } deregister;
        struct slice history_key;
        uint64_t tombstone_index;
        struct slice txn_ops;
        struct {
            enum command_restore_step step;
            struct uuid id;
            uint64_t record_count;
            struct restore_origin origin;
            struct restore_options options;
            struct slice records;
        } restore;
        struct slice coordinates;
        struct {
            enum autopilot_set_mode mode;
            uint64_t cas;
            struct autopilot_config config;
        } autopilot;
        struct acl_copy acl_copy;
        struct slice acl_status;
        struct uuid cluster_id;
        struct {
            enum feature_level feature_level;
            uint64_t state_limit_bytes; /* 0 leaves the limit unchanged. */
        };
        struct agent_cas agent_cas;
        bool primary_on;
        struct migration_record migration;
        struct primary_keep keep;
        struct readers_finding readers;
        struct claim_dismissal dismissal;
        struct early_record early_record;
        struct early_end early_end;
        uint64_t wall_ms;
        struct {
            enum acl_verb verb;
            struct acl_record record;
        } acl;
        struct {
            enum query_verb verb;
            struct query record;
        } query;
    };
};

/* Wraps an encoded command together with the output of guard_encode. */
void command_encode_guarded(struct buffer *out, struct slice command, struct slice guard);
/* Decodes a command. Returns false if the bytes are not a valid command. */
bool command_decode(struct slice bytes, struct command *out);

#endif
