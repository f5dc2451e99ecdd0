/* Fuzzes both directions of a DNS mirror's subscription. The input is tried as the edits of a
 * request, and as a response that a mirror receives several times. */

#include <assert.h>
#include <stdlib.h>

#include "server/agent/mirror/mirror.h"
#include "server/cluster/feed/subscription.h"
#include "server/state/tables/derived.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static bool polling;

static bool on_fetch(void *context, unsigned slot, const struct mirror_fetch *fetch)
{
    (void)context;
    assert(feed_edits_valid(fetch->feed->edits));
    polling = polling || slot == MIRROR_SLOT_POLL;
    return slot == MIRROR_SLOT_POLL;
}

static void on_cancel(void *context, unsigned slot)
{
    (void)context;
    assert(polling && slot == MIRROR_SLOT_POLL);
    polling = false;
}

static uint32_t on_queried_s(void *context, enum dns_mirror_kind kind, struct slice name)
{
    (void)context;
    (void)kind;
    (void)name;
    return 0;
}

static void on_update(void *context)
{
    (void)context;
}

static void fuzz_response(struct store *store, struct slice response)
{
    const struct mirror_options options = {.store = store,
                                           .fetch = on_fetch,
                                           .cancel = on_cancel,
                                           .queried_s = on_queried_s,
                                           .on_update = on_update};
    struct mirror *mirror;
    const int rc = mirror_new(&options, 1000, &mirror, NULL);

    assert(rc == 0);
    mirror_want(mirror, 1000, DNS_MIRROR_SERVICE, SLICE_LITERAL("web"));
    mirror_want(mirror, 1000, DNS_MIRROR_SERVICE, SLICE_LITERAL("db"));
    mirror_want(mirror, 1000, DNS_MIRROR_NODE, SLICE_LITERAL("host1"));
    mirror_want(mirror, 1000, DNS_MIRROR_ADDRESS, FEED_ALL);
    for (uint64_t now_ms = 1000; now_ms <= 2000; now_ms += 1000) {
        (void)mirror_tick(mirror, now_ms);
        assert(polling);
        polling = false;
        mirror_on_feed(mirror, now_ms, MIRROR_SLOT_POLL, MIRROR_RESPONDED, response);
    }
    mirror_clear(mirror);
    mirror_free(mirror);
}

/* No section of a later release may reach the mirror. */
static void fuzz_sections(struct slice response)
{
    struct feed_section section;
    struct feed_head head;
    struct reader sections;

    if (feed_response_get(response, &head, &sections)) {
        while (feed_section_next(&sections, &section)) {
            assert(section.type < FEED_SECTION_TYPES && section.kind < FEED_KINDS);
        }
        assert(reader_done(&sections));
    }
}

static void fuzz_edits(struct store *store, struct slice edits)
{
    struct subscription_poll poll = {.request.edits = edits};
    struct watch_table *watches;
    struct buffer response = {0};
    struct store_txn txn;
    struct feed_head head;
    struct reader sections;

    if (!feed_edits_valid(edits) || watch_table_new(&watches) != 0) {
        return;
    }
    struct feed *feed = feed_new(watches, "dc1");
    struct subscriptions *all = subscriptions_new(feed);

    store_read_begin(store, &txn);
    const enum subscription_result outcome = subscription_poll_run(
        all, &poll, &txn, &(struct caller){.unrestricted = true}, false, &response);
    const int rc = store_read_end(&txn);

    assert(rc == STORE_OK && outcome == SUBSCRIPTION_RESPONDS);
    assert(feed_response_get(buffer_slice(&response), &head, &sections));
    subscriptions_free(all);
    feed_free(feed);
    watch_table_free(watches); /* It asserts that no watch remains. */
    buffer_deinit(&response);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct store *store;
    const struct slice input = slice_from((const char *)data, size);

    if (store == NULL &&
        store_open(&(struct store_options){.bytes_max = 64 << 20, .derive = derived_tables}, &store,
                   NULL) != 0) {
        abort();
    }
    fuzz_edits(store, input);
    fuzz_sections(input);
    fuzz_response(store, input);
    return 0;
}
