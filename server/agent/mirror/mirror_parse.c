/* Parses the servers' responses for a client agent's DNS mirror. */

#include "server/agent/mirror/mirror_parse.h"

#include <stdlib.h>

#include "kv/catalog/catalog_key.h"

static int id_compare(const void *left, const void *right)
{
    const struct mirror_id *a = left;
    const struct mirror_id *b = right;
    const int order = slice_compare_nocase(a->node, b->node);

    return order != 0 ? order : slice_compare_nocase(a->id, b->id);
}

bool mirror_ids_contain(const struct mirror_ids *ids, struct slice node, struct slice id)
{
    const struct mirror_id wanted = {node, id};

    return ids->count > 0 &&
           bsearch(&wanted, ids->list, ids->count, sizeof(ids->list[0]), id_compare) != NULL;
}

/* Counts the instances and checks, and also lists them if the lists are allocated. */
static void contents_list(struct mirror_contents *contents, struct slice records)
{
    struct reader it = reader_from(records);
    struct feed_record record;
    const struct catalog_registration *registration = &record.registration;
    struct catalog_check check;

    contents->instances.count = contents->checks.count = 0;
    while (feed_record_next(&it, &record)) {
        struct reader checks = reader_from(registration->checks);

        if (registration->has_service) {
            if (contents->instances.list != NULL) {
                contents->instances.list[contents->instances.count] =
                    (struct mirror_id){registration->node.name, registration->service.id};
            }
            contents->instances.count++;
        }
        while (catalog_registration_next_check(&checks, &check)) {
            if (contents->checks.list != NULL) {
                contents->checks.list[contents->checks.count] =
                    (struct mirror_id){registration->node.name, check.id};
            }
            contents->checks.count++;
        }
    }
}

/* Returns true if the records are well-formed and, for a service, are only instances of that
 * service. */
static bool records_valid(struct slice records, struct slice service)
{
    struct reader it = reader_from(records);
    struct feed_record record;
    const struct catalog_registration *registration = &record.registration;

    while (feed_record_next(&it, &record)) {
        if (!catalog_name_valid(registration->node.name)) {
            return false;
        }
        if (service.size > 0 && (!registration->has_service ||
                                 !slice_equal_nocase(registration->service.name, service))) {
            return false;
        }
    }
    return !it.failed;
}

int mirror_parse(const struct mirror_update *update, struct slice service,
                 struct mirror_contents *out, struct errmsg *err)
{
    if (!records_valid(update->records, service) || !records_valid(update->removed, service)) {
        return errmsg_set(err, MIRROR_EINVAL, "the response is not a valid list of registrations");
    }
    contents_list(out, update->records);
    out->instances.list = calloc(out->instances.count + 1, sizeof(struct mirror_id));
    out->checks.list = calloc(out->checks.count + 1, sizeof(struct mirror_id));
    if (out->instances.list == NULL || out->checks.list == NULL) {
        return STORE_ENOMEM;
    }
    contents_list(out, update->records);
    qsort(out->instances.list, out->instances.count, sizeof(struct mirror_id), id_compare);
    qsort(out->checks.list, out->checks.count, sizeof(struct mirror_id), id_compare);
    return 0;
}

void mirror_contents_deinit(struct mirror_contents *contents)
{
    free(contents->instances.list);
    free(contents->checks.list);
    *contents = (struct mirror_contents){0};
}
