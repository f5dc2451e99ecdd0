/* Encodes the lists of Patroni clusters and the reports about them.
 *
 * An agent serves a member once it has relayed the lock on a member key. After each start, it
 * also asks the servers for the members of its node. If neither shows a member although Patroni
 * renews a session, the clusters that Patroni reads count. The agent saves the list in
 * serf/local.snapshot, and forgets a cluster only when its own servers have neither its
 * "initialize" key nor a member. A stopped Patroni could otherwise start on an empty site. A
 * file of 1.2.0 has no list. Until its servers have responded, that agent counts every cluster
 * that Patroni reads or DNS knows, and moves only if there is one and all were restored.
 *
 * Each scan lists these clusters and those of the DNS mirror, and a fit server reports on each.
 * The question travels with gossip, because an agent may have no valid certificate or token
 * before the restore. Any member of the pool can thus test whether the site has a cluster of a
 * given name. A cluster counts as restored if one command has created its "status" key and
 * written "config" or "initialize". Only a completed restore does that, and only for a cluster
 * that the site lacked. */

#include "server/gossip/scopes.h"

#include <string.h>

bool scopes_next(struct slice *list, struct slice *scope)
{
    if (list->size == 0) {
        return false;
    }
    *scope = slice_take_field(list, '\n');
    return true;
}

bool scopes_add(struct scopes *scopes, struct slice scope)
{
    struct slice listed;

    if (scope.size == 0 || scopes->count == SCOPES_MAX ||
        scope.size >= SCOPES_BYTES_MAX - scopes->size ||
        memchr(scope.data, '\n', scope.size) != NULL) {
        return false;
    }
    for (struct slice rest = scopes_text(scopes); scopes_next(&rest, &listed);) {
        if (slice_equal(listed, scope)) {
            return false;
        }
    }
    memcpy(scopes->text + scopes->size, scope.data, scope.size);
    scopes->size += scope.size;
    scopes->text[scopes->size++] = '\n';
    scopes->count++;
    return true;
}

void scopes_report(struct slice list, enum scope_state (*state_of)(void *, struct slice scope),
                   void *context, struct buffer *out)
{
    struct slice scope;

    if (list.size > SCOPES_BYTES_MAX) {
        return;
    }
    for (size_t i = 0; i < SCOPES_MAX && scopes_next(&list, &scope); i++) {
        const enum scope_state state = state_of(context, scope);

        if (state != SCOPE_UNREPORTED) {
            buffer_append_char(out, (char)state);
            buffer_append_slice(out, scope);
            buffer_append_char(out, '\n');
        }
    }
}

enum scope_state scopes_find(struct slice report, struct slice scope)
{
    struct slice line;

    for (size_t i = 0; i < SCOPES_MAX && scopes_next(&report, &line); i++) {
        if (slice_take_suffix(&line, scope) && line.size == 1) {
            return (enum scope_state)(unsigned char)line.data[0];
        }
    }
    return SCOPE_UNREPORTED;
}
