/* Tells the operator what the fence sees. Each subject gets a line only when it changes. */

#include <stdio.h>

#include "kv/util/hash.h"
#include "server/fence/fence_internal.h"

enum { NAMES_BYTES = 1024 };

void fence_log_change(uint64_t *said, enum log_level level, const char *format, ...)
{
    char text[LOG_TEXT_BYTES_MAX];
    va_list arguments;

    va_start(arguments, format);
    (void)vsnprintf(text, sizeof(text), format, arguments);
    va_end(arguments);
    const uint64_t hash = hash_slice(HASH_INITIAL, slice_from_text(text));

    if (hash != *said) {
        *said = hash;
        fence_log(level, "%s", text);
    }
}

/* Joins the names of the members in `set` that are not in `except`. */
static const char *names_of(struct fence_process *process, const struct fence_set *set,
                            const struct fence_set *except, char out[NAMES_BYTES])
{
    size_t size = 0;

    for (uint32_t i = 0; i < set->count && size < NAMES_BYTES; i++) {
        if (except == NULL || !fence_set_has(except, set->items[i])) {
            size += (size_t)snprintf(out + size, NAMES_BYTES - size, "%s%s", size > 0 ? "," : "",
                                     fence_host_name(process, set->items[i]));
        }
    }
    return size > 0 ? out : "none";
}

void fence_log_view(struct fence_process *process)
{
    const struct fence *rules = &process->saved.rules;
    const struct fence_record *record = &rules->view.record;
    char listed[NAMES_BYTES], unlisted[NAMES_BYTES];

    if (rules->view.off) {
        fence_log_change(&process->said.mode, LOG_WARN, "the fence is off, because %s",
                         process->store.keys.off_reason);
    } else if (process->said.mode != 0) {
        fence_log(LOG_INFO, "the fence is on again");
        process->said.mode = 0;
    }
    if (rules->view.record_index == 0) {
        process->said.record = 0;
    } else if (record->owner != rules->self) {
        fence_log_change(&process->said.record, LOG_INFO,
                         "the record %s this member: owner=%s delay=%gs",
                         fence_set_has(&record->listed, rules->self) ? "lists" : "does not list",
                         fence_host_name(process, record->owner), record->delay_ms / 1e3);
    } else if (record->tenure == rules->tenure) {
        fence_log_change(&process->said.record, LOG_INFO,
                         "this member owns the record: delay=%gs early=%s listed=%s unlisted=%s",
                         record->delay_ms / 1e3, record->early ? "true" : "false",
                         names_of(process, &record->listed, NULL, listed),
                         names_of(process, &rules->view.members, &record->listed, unlisted));
    }
}

/* This does not use the record, which cannot be written when the line matters most. */
static void log_promises(struct fence_process *process, uint64_t now_ms)
{
    enum { SILENT_MS = 2000 };
    const struct fence *rules = &process->saved.rules;
    struct fence_set silent = {0};
    char names[NAMES_BYTES];

    for (uint32_t i = 0; i < rules->peer_count; i++) {
        if (now_ms > rules->peers[i].stamp_ms + SILENT_MS &&
            fence_set_has(&rules->needed, rules->peers[i].member)) {
            (void)fence_set_add(&silent, rules->peers[i].member);
        }
    }
    if (silent.count > 0) {
        fence_log_change(&process->said.promises, LOG_WARN,
                         "promises are missing, so this primary now needs the servers: members=%s",
                         names_of(process, &silent, NULL, names));
    } else if (process->said.promises != 0) {
        fence_log(LOG_INFO, "no promise is missing any more");
        process->said.promises = 0;
    }
}

void fence_log_step(struct fence_process *process, uint64_t now_ms)
{
    const struct fence *rules = &process->saved.rules;

    if (process->said.tenure != 0 && process->said.tenure != rules->tenure) {
        fence_log(LOG_INFO, "giving up the record: reason=%s",
                  patroni_fence_end_name(rules->last.reason));
        process->said.promises = process->said.record = 0;
    }
    process->said.tenure = rules->tenure;
    if (rules->tenure != 0 && !rules->denied) {
        log_promises(process, now_ms);
    }
}
