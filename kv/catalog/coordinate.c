/* Distance calculation and encoding of network coordinates. */

#include "kv/catalog/coordinate.h"

#include <math.h>

/* --- arithmetic --- */

bool coordinate_valid(const struct coordinate *coordinate)
{
    bool valid = isfinite(coordinate->error) && isfinite(coordinate->adjustment) &&
                 isfinite(coordinate->height);

    for (size_t i = 0; i < COORDINATE_DIMENSIONS; i++) {
        valid = valid && isfinite(coordinate->vec[i]);
    }
    return valid;
}

double coordinate_distance(const struct coordinate *a, const struct coordinate *b)
{
    double sum = 0;

    for (size_t i = 0; i < COORDINATE_DIMENSIONS; i++) {
        const double difference = a->vec[i] - b->vec[i];
        sum += difference * difference;
    }
    const double distance = sqrt(sum) + a->height + b->height;
    const double adjusted = distance + a->adjustment + b->adjustment;

    return adjusted > 0 ? adjusted : distance;
}

/* --- records --- */

static void put_double(struct buffer *out, double value)
{
    uint64_t bits;

    static_assert(sizeof(bits) == sizeof(value), "an IEEE double");
    memcpy(&bits, &value, sizeof(bits));
    buffer_put_u64(out, bits);
}

static double read_double(struct reader *reader)
{
    const uint64_t bits = reader_u64(reader);
    double value;

    memcpy(&value, &bits, sizeof(value));
    return value;
}

void coordinate_encode(struct buffer *out, const struct coordinate *coordinate)
{
    for (size_t i = 0; i < COORDINATE_DIMENSIONS; i++) {
        put_double(out, coordinate->vec[i]);
    }
    put_double(out, coordinate->error);
    put_double(out, coordinate->adjustment);
    put_double(out, coordinate->height);
    buffer_put_string(out, coordinate->node);
}

bool coordinate_decode(struct slice bytes, struct coordinate *out)
{
    struct reader reader = reader_from(bytes);

    for (size_t i = 0; i < COORDINATE_DIMENSIONS; i++) {
        out->vec[i] = read_double(&reader);
    }
    out->error = read_double(&reader);
    out->adjustment = read_double(&reader);
    out->height = read_double(&reader);
    out->node = reader_string(&reader);
    return reader_done(&reader) && coordinate_valid(out);
}
