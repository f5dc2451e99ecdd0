#ifndef SERVER_STATE_COMMAND_INTERNAL_H
#define SERVER_STATE_COMMAND_INTERNAL_H

/* Between the bytes of commands (command_record.c) and what they do (command.c). */

#include "server/state/catalog_write.h"
#include "server/state/command.h"

/* A command taken apart; slices are borrowed from its bytes. */
struct command {
    enum command_type type;
    uint64_t now_ms;
    bool attested; /* then `type` is that of the wrapped command, if there is one */
    struct journal_entry evidence;
    enum catalog_member_status member_status; /* COMMAND_MEMBER, beside its registration */
    union {
        struct {
            enum command_kv_verb verb;
            uint64_t flags;
            uint64_t cas;
            struct uuid session;
            struct slice key;
            struct slice value;
        } kv;
        struct session create;
        struct {
            struct uuid id;
            struct slice cause;
        } destroy;
        struct catalog_registration registration;
        struct {
            struct slice node;
            struct slice service_id;
            struct slice check_id;
        } deregister;
        uint64_t tombstone_index;
        struct slice txn_ops;
        struct {
            enum command_restore_step step;
            struct uuid id;
            struct restore_sum sum;
            struct restore_origin origin;
            struct slice records;
        } restore;
        struct slice coordinates;
        struct {
            enum autopilot_set_mode mode;
            uint64_t cas;
            struct autopilot_config config;
        } autopilot;
        struct uuid cluster_id;
        struct {
            enum acl_verb verb;
            struct acl_record record;
        } acl;
    };
};

/* False: the bytes are no command. */
bool command_decode(struct slice bytes, struct command *out);

#endif
