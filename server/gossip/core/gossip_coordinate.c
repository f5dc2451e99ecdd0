/* Maintains this member's network coordinate (Vivaldi, with Serf's parameters). Each ack yields a
 * round-trip time, which moves this member's coordinate towards or away from that of the ack's
 * sender. All values are in seconds. */

#include <math.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/gossip/core/gossip_internal.h"

enum { COORDINATE_VERSION = 1, FIELDS = 4 };

/* Upper bound and initial value of a coordinate's error estimate. */
static const double ERROR_MAX = 1.5;
static const double HEIGHT_MIN = 10e-6;
/* Round-trip times longer than this many seconds are ignored. */
static const double ROUND_TRIP_MAX = 10;
/* Vivaldi's tuning factor: how strongly one round-trip sample changes the error estimate and the
 * position. */
static const double TUNING = 0.25;
/* Each update pulls this member's coordinate towards the origin, so that the coordinates do not
 * drift away. The pull is weak while the distance from the origin is below this many seconds. */
static const double GRAVITY = 150;

void gossip_coordinate_init(struct gossip_coordinate *coordinate)
{
    *coordinate = (struct gossip_coordinate){.error = ERROR_MAX, .height = HEIGHT_MIN};
}

void gossip_coordinate_write(const struct gossip_coordinate *coordinate, struct buffer *out)
{
    msgpack_packer packer = pack_into(out);

    buffer_append_char(out, COORDINATE_VERSION);
    msgpack_pack_map(&packer, FIELDS);
    pack_raw(&packer, SLICE_LITERAL("Adjustment"));
    msgpack_pack_double(&packer, coordinate->adjustment);
    pack_raw(&packer, SLICE_LITERAL("Error"));
    msgpack_pack_double(&packer, coordinate->error);
    pack_raw(&packer, SLICE_LITERAL("Height"));
    msgpack_pack_double(&packer, coordinate->height);
    pack_raw(&packer, SLICE_LITERAL("Vec"));
    msgpack_pack_array(&packer, GOSSIP_DIMENSIONS);
    for (size_t i = 0; i < GOSSIP_DIMENSIONS; i++) {
        msgpack_pack_double(&packer, coordinate->vector[i]);
    }
}

static double read_real(struct reader *reader)
{
    struct pack_value value;

    if (!pack_read(reader, &value) || value.kind != PACK_REAL || !isfinite(value.real)) {
        reader->failed = true;
        return 0;
    }
    return value.real;
}

bool gossip_coordinate_read(struct slice payload, struct gossip_coordinate *out)
{
    struct reader reader = reader_from(payload);

    *out = (struct gossip_coordinate){0}; /* The sender may omit a field. */
    if (reader_u8(&reader) != COORDINATE_VERSION) {
        return false;
    }
    const uint64_t count = pack_read_head(&reader, PACK_MAP);
    size_t dimensions = 0;
    for (uint64_t i = 0; i < count && !reader.failed; i++) {
        const struct slice name = pack_read_raw(&reader);

        if (slice_equal(name, SLICE_LITERAL("Vec"))) {
            dimensions = (size_t)pack_read_head(&reader, PACK_LIST);
            for (size_t k = 0; k < GOSSIP_DIMENSIONS && k < dimensions; k++) {
                out->vector[k] = read_real(&reader);
            }
        } else if (slice_equal(name, SLICE_LITERAL("Error"))) {
            out->error = read_real(&reader);
        } else if (slice_equal(name, SLICE_LITERAL("Height"))) {
            out->height = read_real(&reader);
        } else if (slice_equal(name, SLICE_LITERAL("Adjustment"))) {
            out->adjustment = read_real(&reader);
        } else {
            (void)pack_read_encoded(&reader);
        }
    }
    return !reader.failed && count >= FIELDS && dimensions == GOSSIP_DIMENSIONS;
}

/* Returns the length of a - b and stores its direction in `unit`. The direction is random if the
 * two points coincide. */
static double direction(struct gossip *gossip, const double *a, const double *b, double *unit)
{
    double square = 0;

    for (size_t i = 0; i < GOSSIP_DIMENSIONS; i++) {
        unit[i] = a[i] - b[i];
        square += unit[i] * unit[i];
    }
    const double distance = sqrt(square);
    double length = distance;
    if (distance < HEIGHT_MIN / 10) {
        length = 0;
        for (size_t i = 0; i < GOSSIP_DIMENSIONS; i++) {
            unit[i] = (double)gossip_random(gossip, 1 << 20) / (1 << 20) - 0.5;
            length += unit[i] * unit[i];
        }
        length = sqrt(length) + HEIGHT_MIN;
    }
    for (size_t i = 0; i < GOSSIP_DIMENSIONS; i++) {
        unit[i] /= length;
    }
    return distance;
}

/* Moves `own` away from `other` by `force` seconds. */
static void move(struct gossip *gossip, struct gossip_coordinate *own,
                 const struct gossip_coordinate *other, double force)
{
    double unit[GOSSIP_DIMENSIONS];
    const double distance = direction(gossip, own->vector, other->vector, unit);

    for (size_t i = 0; i < GOSSIP_DIMENSIONS; i++) {
        own->vector[i] += unit[i] * force;
    }
    if (distance > HEIGHT_MIN / 10) {
        own->height =
            fmax(HEIGHT_MIN, own->height + (own->height + other->height) * force / distance);
    }
}

/* Records a round-trip time and returns the median of the last three in seconds, so that a single
 * late ack has no effect. */
static double round_trip_filter(struct gossip_peer *member, uint64_t round_trip_us)
{
    uint32_t *last = member->round_trips_us;

    last[2] = last[1];
    last[1] = last[0];
    last[0] = (uint32_t)round_trip_us + 1;
    const uint32_t a = last[0];
    const uint32_t b = last[1] == 0 ? a : last[1];
    const uint32_t c = last[2] == 0 ? a : last[2];
    const uint32_t low = a < b ? a : b;
    const uint32_t high = a < b ? b : a;

    member->shown.round_trip_us = c < low ? c : low;
    return (double)(c < low ? low : c > high ? high : c) / SECOND;
}

/* Stores a copy of the member's coordinate. If memory runs out, the coordinate stays unknown. */
static void coordinate_keep(struct gossip_member *member,
                            const struct gossip_coordinate *coordinate)
{
    struct gossip_coordinate *copy =
        member->coordinate != NULL ? (void *)(uintptr_t)member->coordinate : malloc(sizeof(*copy));

    if (copy != NULL) {
        *copy = *coordinate;
        member->coordinate = copy;
    }
}

void gossip_coordinate_learn(struct gossip *gossip, struct gossip_peer *member,
                             const struct gossip_coordinate *other, uint64_t round_trip_us)
{
    static const struct gossip_coordinate origin = {0};
    struct gossip_coordinate own = gossip->coordinate;
    double unit[GOSSIP_DIMENSIONS];

    if ((double)round_trip_us > ROUND_TRIP_MAX * SECOND) {
        return;
    }
    if (gossip->wan) {
        coordinate_keep(&member->shown, other);
    }
    const double round_trip = round_trip_filter(member, round_trip_us);
    const double raw =
        direction(gossip, own.vector, other->vector, unit) + own.height + other->height;
    const double adjusted = raw + own.adjustment + other->adjustment;
    const double distance = adjusted > 0 ? adjusted : raw;
    const double weight = TUNING * own.error / fmax(own.error + other->error, 1e-6);
    const double wrong = fabs(distance - round_trip) / round_trip;

    own.error = fmin(ERROR_MAX, own.error * (1 - weight) + weight * wrong);
    move(gossip, &own, other, weight * (round_trip - distance));

    const size_t samples = ARRAY_COUNT(gossip->adjustments);
    gossip->adjustments[gossip->adjustment_next++ % samples] =
        round_trip - direction(gossip, own.vector, other->vector, unit) - own.height -
        other->height;
    own.adjustment = 0;
    for (size_t i = 0; i < samples; i++) {
        own.adjustment += gossip->adjustments[i] / (2.0 * (double)samples);
    }
    const double away = direction(gossip, own.vector, origin.vector, unit);
    move(gossip, &own, &origin, -pow(away / GRAVITY, 2));

    double sum = own.error + own.height + own.adjustment;
    for (size_t i = 0; i < GOSSIP_DIMENSIONS; i++) {
        sum += own.vector[i];
    }
    /* Absurd values from the other member can make the result infinite or NaN. Such an update is
     * discarded. */
    if (isfinite(sum)) {
        gossip->coordinate = own;
    }
}
