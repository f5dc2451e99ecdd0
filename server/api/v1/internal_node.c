/* Implements /v1/internal/node/NAME?page=CURSOR, with which a client agent reads the records of one
 * node in pages of bounded size. Anyone who may register a service can make a node's entry
 * arbitrarily large, and its agent must still be able to read it.
 *
 * The pages hold the node, then its services, then its checks, each as a size-prefixed
 * registration. The first page has an empty cursor. A page that is not the last ends with an empty
 * string, followed by the cursor of the next page as a string. A cursor is 's' or 'c', followed by
 * the ID of the last service or check that was sent. */

#include "kv/catalog/catalog_key.h"
#include "server/api/v1/v1.h"
#include "server/state/commands/command.h"

enum { NODE_PAGE_BYTES = 1024 * 1024 }; /* A page ends with the record that exceeds this size. */

struct page {
    struct http_request *request;
    struct store_txn *txn;
    struct catalog_node node;
    struct buffer *out;
    struct buffer record, checks, command;
    bool full;
};

/* Appends a registration if the caller may read `service`. `kind` and `id` form its cursor. */
static void page_put(struct page *page, const struct catalog_registration *registration,
                     struct slice service, char kind, struct slice id)
{
    if (!caller_sees(&page->request->caller, page->node.name, service)) {
        return;
    }
    buffer_clear(&page->command);
    command_encode_register(&page->command, registration);
    buffer_put_string(page->out, buffer_slice(&page->command));
    page->out->failed |= page->command.failed;
    page->full = page->out->size >= NODE_PAGE_BYTES;
    if (page->full) {
        buffer_put_string(page->out, SLICE_EMPTY);
        buffer_put_u32(page->out, (uint32_t)id.size + 1);
        buffer_append_char(page->out, kind);
        buffer_append_slice(page->out, id);
    }
}

/* Appends the scan's next service. Returns false at the end. */
static bool page_put_service(struct page *page, struct catalog_scan *scan)
{
    struct catalog_registration registration = {
        .node.name = page->node.name, .skip_node_update = true, .has_service = true};
    struct catalog_service *service = &registration.service;

    if (!catalog_services_next(scan, service)) {
        return false;
    }
    if (http_param(page->request, "restored") != NULL) {
        restore_history_mark(&v1_of(page->request)->restores, page->txn, service);
    }
    page_put(page, &registration, service->name, 's', service->id);
    return true;
}

/* Appends the scan's next check. Returns false at the end. */
static bool page_put_check(struct page *page, struct catalog_scan *scan)
{
    struct catalog_check check;

    if (!catalog_checks_next(scan, &check)) {
        return false;
    }
    check.service_tags = STRINGS_NULL; /* The agent does not compare this copy of the tags. */
    buffer_clear(&page->record);
    catalog_check_encode(&page->record, &check);
    buffer_clear(&page->checks);
    buffer_put_string(&page->checks, buffer_slice(&page->record));
    page->out->failed |= page->record.failed || page->checks.failed;
    const struct catalog_registration registration = {.node.name = page->node.name,
                                                      .skip_node_update = true,
                                                      .check_count = 1,
                                                      .checks = buffer_slice(&page->checks)};

    page_put(page, &registration, check.service_id.size > 0 ? check.service_name : SLICE_EMPTY, 'c',
             check.id);
    return true;
}

/* Appends the services or the checks that follow the ID `after`, until the page is full. */
static void page_fill(struct page *page, bool checks, struct slice after)
{
    struct catalog_scan scan;
    struct catalog_key key;
    bool more = true;

    if (checks) {
        catalog_checks_begin(&scan, page->txn, page->node.name);
    } else {
        catalog_services_begin(&scan, page->txn, page->node.name);
    }
    if (catalog_key_begin(&key, page->node.name) && catalog_key_add(&key, after)) {
        store_key_after(&page->record, catalog_key_slice(&key));
        catalog_scan_seek(&scan, store_bytes(page->txn, &page->record));
    }
    while (more && !page->full) {
        more = checks ? page_put_check(page, &scan) : page_put_service(page, &scan);
    }
    catalog_scan_end(&scan);
}

void v1_put_node_page(struct http_request *request, struct store_txn *txn, struct buffer *out)
{
    const struct slice cursor = http_param_value(request, "page");
    const struct slice after =
        cursor.size > 0 ? slice_from(cursor.data + 1, cursor.size - 1) : cursor;
    const bool in_checks = slice_starts_with(cursor, SLICE_LITERAL("c"));
    struct page page = {.request = request, .txn = txn, .out = out};

    if (!catalog_node_find(txn, request->rest, &page.node)) {
        return;
    }
    if (cursor.size == 0) {
        page_put(&page, &(struct catalog_registration){.node = page.node}, SLICE_EMPTY, 's',
                 SLICE_EMPTY);
    }
    if (!in_checks) {
        page_fill(&page, false, after);
    }
    page_fill(&page, true, in_checks ? after : SLICE_EMPTY);
    buffer_deinit(&page.record);
    buffer_deinit(&page.checks);
    buffer_deinit(&page.command);
}
