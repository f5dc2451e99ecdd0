/* Keeps the pauses of the last minute. */

#include "server/consensus/membership/consensus_pauses.h"

#include <assert.h>

#include "kv/util/macros.h"

static_assert(CONSENSUS_PAUSES_WINDOW_MS <= UINT16_MAX, "the total fits into a peer status");

void consensus_pauses_note(struct consensus_pauses *pauses, uint64_t length_ms, uint64_t now_ms)
{
    pauses->list[pauses->next].length_ms = length_ms;
    pauses->list[pauses->next].expires_ms = now_ms + CONSENSUS_PAUSES_WINDOW_MS;
    pauses->next = (pauses->next + 1) % CONSENSUS_PAUSES_MAX;
}

uint16_t consensus_pauses_total_ms(const struct consensus_pauses *pauses, uint64_t now_ms)
{
    uint64_t total_ms = 0;

    for (size_t i = 0; i < CONSENSUS_PAUSES_MAX; i++) {
        if (now_ms < pauses->list[i].expires_ms) {
            total_ms += pauses->list[i].length_ms;
        }
    }
    return (uint16_t)min_u64(total_ms, CONSENSUS_PAUSES_WINDOW_MS);
}

bool consensus_pauses_starve(const struct consensus_pauses *pauses, uint64_t now_ms)
{
    const size_t earlier =
        (pauses->next + CONSENSUS_PAUSES_MAX - CONSENSUS_STARVED_PAUSES) % CONSENSUS_PAUSES_MAX;

    return now_ms < pauses->list[earlier].expires_ms &&
           consensus_pauses_total_ms(pauses, now_ms) >= CONSENSUS_STARVED_MS;
}
